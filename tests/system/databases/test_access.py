"""A database's access rules, and the site's certificate."""

import contextlib
import ipaddress
import select
import signal
import socket
import threading
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from lab.cluster import PASSWORD, PATIENCE, own_address, wait_for
from lab.databases import send

OWNER_RULE = "hostssl all admin 127.0.0.1/32 scram-sha-256"
PEM = serialization.Encoding.PEM


@pytest.fixture(scope="module")
def shop(site):
    shop = site.create(access=[OWNER_RULE])
    shop.sql(f"create role app login password '{PASSWORD}'")
    return shop


def _relay(listener, origin, server):
    with contextlib.suppress(OSError), listener.accept()[0] as client:
        upstream = socket.create_connection(server, PATIENCE, (origin, 0))
        with upstream:
            while readable := select.select([client, upstream], [], [], PATIENCE)[0]:
                if not (data := readable[0].recv(65536)):
                    return
                (upstream if readable[0] is client else client).sendall(data)


def login_error(shop, node, origin, user="app"):
    """Logs in through a relay, because libpq cannot choose the address that it comes from."""
    with socket.create_server((origin, 0)) as listener:
        listener.settimeout(PATIENCE)
        relay = threading.Thread(target=_relay, args=[listener, origin, (node.host, shop.port)])
        relay.start()
        server = {"host": origin, "port": listener.getsockname()[1], "target_session_attrs": "any"}
        try:
            return shop.connect(user=user, **server).close() or ""
        except psycopg.OperationalError as error:
            return str(error)
        finally:
            relay.join(PATIENCE)


def fail_over(shop):
    old, *_ = shop.wait_complete()
    send(shop.processes(old), signal.SIGKILL)
    return shop.primary(other_than=old)


def test_an_admitted_and_a_rejected_address_before_and_after_a_failover(shop):
    office, stranger = own_address(), own_address()
    rules = [f"hostssl shop app {office}/32 scram-sha-256", OWNER_RULE]
    assert not shop.exec("db_configure", access=rules).check().warnings

    def check_all_instances():
        for node in shop.wait_complete():
            assert login_error(shop, node, office) == ""
            assert "no pg_hba.conf entry" in login_error(shop, node, stranger)
            assert "rejects connection" in login_error(shop, node, office, user="tiebeam")

    check_all_instances()
    fail_over(shop)
    check_all_instances()
    shop.exec("db_configure", access=[]).check()
    assert login_error(shop, shop.primary(), stranger) == ""


def test_rejecting_everybody_leaves_replication_working(shop):
    shop.wait_complete()
    with shop.connect() as session:
        result = shop.exec("db_configure", access=["host all,replication all all reject"]).check()
        assert "no rule admits the role admin" in str(result.warnings)
        with pytest.raises(psycopg.OperationalError, match="rejects connection"):
            shop.connect()
        session.execute("insert into numbers values (1)")
    # After a switchover, each standby has logged in anew.
    shop.exec("db_switchover").check()
    shop.superuser("insert into numbers values (2)")
    for node in shop.site.nodes:

        def has_both(node=node):
            with contextlib.suppress(AssertionError):
                return shop.superuser("select sum(n) from numbers", node) == "3"

        wait_for(f"{node.name} has both rows", has_both)
    shop.wait("a failover is possible", lambda info: info["failover_ready"])
    result = shop.exec("db_configure", access=["host all all all scram-sha-256"]).check()
    assert "rule 1 also admits connections without TLS" in str(result.warnings)


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        ("host all all all trust", "the method must be"),
        ("local all all peer", "the socket is only for the superuser"),
        ("hostssl all @users all md5", "@file"),
        ("hostssl all all all md5 clientcert=verify-ca", "options are not taken"),
        ("hostssl all all all md5\nhost all all all trust", "line break"),
        ("hostssl all all 10.0.0.0/33 md5", "CIDR"),
        ("hostssl all all md5", "five fields"),
    ],
)
def test_a_bad_rule_is_declined_by_its_number(shop, rule, words):
    before = shop.cluster.client.config_get("databases/shop")
    refusal = shop.refusal("db_configure", access=[OWNER_RULE, rule])
    assert "rule 2: " in refusal and words in refusal
    assert shop.cluster.client.config_get("databases/shop") == before


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def sign(name, key, signer, extension, days_left):
    def named(text):
        return x509.Name.from_rfc4514_string(f"CN={text}")

    end = datetime.now(UTC) + timedelta(days=days_left)
    times = {"not_valid_before": end - timedelta(days=90), "not_valid_after": end}
    serial = x509.random_serial_number()
    builder = x509.CertificateBuilder(
        named("authority"), named(name), key.public_key(), serial, **times
    )
    digest = None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return builder.add_extension(extension, False).sign(signer, digest).public_bytes(PEM)


def install(site, folder, signer=None, stored_key=None, days_left=80):
    """Gives all nodes a certificate in the same files as before. Returns its authority's file."""
    signer, key = signer or new_key(), new_key()
    hosts = [x509.IPAddress(ipaddress.ip_address(node.host)) for node in site.nodes]
    leaf = sign("db", key, signer, x509.SubjectAlternativeName(hosts), days_left)
    (folder / "db.pem").write_bytes(leaf)
    unencrypted = (serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "db.key").write_bytes((stored_key or key).private_bytes(PEM, *unencrypted))
    authority = folder / f"authority-{x509.random_serial_number()}.pem"
    authority.write_bytes(sign("authority", signer, signer, x509.BasicConstraints(True, None), 80))
    for node in site.nodes:
        site.reload_settings(node, certificate=folder / "db.pem", key=folder / "db.key")
    return authority


def verifies(shop, node, authority):
    with contextlib.suppress(psycopg.OperationalError):
        shop.connect(node, sslmode="verify-full", sslrootcert=authority).close()
        return True
    return False


def wait_until_verified(shop, authority):
    for node in shop.site.nodes:
        wait_for(f"{node.name} has the certificate", lambda n=node: verifies(shop, n, authority))


def test_verify_full_works_and_a_renewal_ends_no_session(shop, site, tmp_path):
    shop.exec("db_configure", access=[OWNER_RULE]).check()
    old = install(site, tmp_path, days_left=5)
    wait_until_verified(shop, old)
    wait_for("a problem", lambda: "databases.certificate expires at" in site.problems())
    primary, *_ = shop.wait_complete()
    senders = shop.titled(primary, "walsender")
    with shop.connect(sslmode="verify-full", sslrootcert=old) as session:
        wait_until_verified(shop, install(site, tmp_path))
        session.execute("insert into numbers values (10)")
    assert shop.titled(primary, "walsender") == senders
    assert not verifies(shop, primary, old)
    wait_for("no problem", lambda: "databases.certificate" not in site.problems())


@pytest.mark.long
def test_a_wrong_key_and_ed25519_keep_the_old_certificate_and_are_a_problem(shop, site, tmp_path):
    shop.exec("db_configure", access=[OWNER_RULE]).check()
    good = install(site, tmp_path)
    wait_until_verified(shop, good)
    wait_for("no problem", lambda: "databases.certificate" not in site.problems())

    def wait_for_problems(words):
        wait_for(words, lambda: site.problems().count(words) >= len(site.nodes), pause=0.3)
        assert all(verifies(shop, node, good) for node in site.nodes)

    install(site, tmp_path, stored_key=new_key())
    wait_for_problems("the instances keep their old one")
    install(site, tmp_path, signer=ed25519.Ed25519PrivateKey.generate())
    wait_for_problems("Ed25519 breaks channel binding")
    # An instance that starts now must still find a certificate with which standbys can log in.
    fail_over(shop)
    assert all(verifies(shop, node, good) for node in shop.wait_complete())
