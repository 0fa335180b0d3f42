"""What a site's security rules ask for: its certificates, strict TLS, and logs to ship."""

import contextlib
import pwd
import shutil

import psycopg
import pytest

from lab.cluster import need, wait_for
from lab.databases import open_site
from lab.imports import Import, open_source
from lab.neighbour import certificate, printed_by
from lab.postgres_packages import mount_for

ALLOWED = {
    "ssl_min_protocol_version": "TLSv1.3",
    "ssl_ciphers": "ECDHE+AESGCM",
    "synchronous_commit": "remote_apply",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("c"), 1) as site:
        yield site


@pytest.fixture(scope="module")
def shop(site):
    return site.create(redundancy=1)


def issue(site, folder):
    """Returns a new certificate for the node, its key, and its authority's file."""
    folder.mkdir()
    certificate(folder, site.nodes[0].host)
    texts = [(folder / name).read_text() for name in ("cert.pem", "key.pem")]
    return *texts, folder / "authority.pem"


def install(site, chain, key):
    [node] = site.nodes
    (node.folder / "db.pem").write_text(chain)
    (node.folder / "db.key").write_text(key)
    site.reload_settings(node, certificate=node.folder / "db.pem", key=node.folder / "db.key")


def admits(shop, **options):
    with contextlib.suppress(psycopg.OperationalError), shop.connect(**options):
        return True
    return False


def wait_until_served(shop, authority):
    wait_for("the certificate", lambda: admits(shop, sslmode="verify-full", sslrootcert=authority))


def stop_and_start(shop):
    shop.exec("db_stop").check()
    shop.exec("db_start").check()


def test_a_certificate_with_empty_lines_or_beside_an_old_key_is_served(site, shop, tmp_path):
    chain, old_key, authority = issue(site, tmp_path / "pasted")
    install(site, chain.replace("\n", "\n\n"), old_key)
    wait_until_served(shop, authority)
    chain, key, authority = issue(site, tmp_path / "bundled")
    install(site, old_key + chain, key)
    wait_until_served(shop, authority)
    stop_and_start(shop)
    wait_until_served(shop, authority)


@pytest.mark.long
def test_a_certificate_that_postgres_refuses_is_a_problem_and_stops_no_start(site, shop, tmp_path):
    chain, key, old = issue(site, tmp_path / "old")
    install(site, chain, key)
    wait_until_served(shop, old)
    request = "req -x509 -nodes -newkey rsa:1024 -subj /CN=weak -keyout weak.key"
    weak_root = printed_by(need("openssl"), *request.split(), cwd=tmp_path)
    chain, key, new = issue(site, tmp_path / "new")
    install(site, chain + weak_root, key)
    shop.wait_for_problem("refuses databases.certificate")
    wait_until_served(shop, old)
    stop_and_start(shop)
    wait_until_served(shop, old)
    shop.wait_for_problem("refuses databases.certificate")
    install(site, chain, key)
    wait_until_served(shop, new)
    shop.wait("no problem", lambda info: "certificate" not in info["info"])


@pytest.mark.parametrize(
    "entry",
    ["ssl_min_protocol_version=TLSv1.1", "ssl_ciphers=NONSENSE", "synchronous_commit=local"],
)
def test_a_weak_or_unusable_value_is_refused(shop, entry):
    assert entry.partition("=")[0] in shop.refusal("db_configure", params_add=entry)


@pytest.mark.long
def test_alter_system_keeps_an_allowed_value_and_reverts_a_weak_one(shop):
    changes = "".join(f"alter system set {name} = '{value}';" for name, value in ALLOWED.items())
    shop.superuser(f"{changes} select pg_reload_conf()")
    shop.wait("all are named", lambda info: all(name in info["info"] for name in ALLOWED))
    assert {name: shop.superuser(f"show {name}") for name in ALLOWED} == ALLOWED
    shop.superuser("alter system set ssl_min_protocol_version = 'TLSv1'")
    shop.wait_for_repair("reverted ALTER SYSTEM of ssl_min_protocol_version")
    assert shop.setting("synchronous_commit") == "remote_apply"
    shop.superuser("alter system set ssl_ciphers = 'NONSENSE'")
    stop_and_start(shop)


@pytest.mark.long
def test_strict_parameters_and_rules_hold_through_a_switchover(make_site):
    shop = make_site(2).create()
    entries = [f"{name}={value}" for name, value in ALLOWED.items()]
    shop.exec("db_configure", params_add=[*entries, "log_destination=jsonlog"]).check()
    rules = ["hostnossl all all all reject", "hostssl postgres all samehost reject"]
    shop.exec("db_configure", access=[*rules, "host all all samenet scram-sha-256"]).check()
    shop.wait_complete()
    shop.exec("db_switchover").check()
    for node in shop.wait_complete():
        assert {name: shop.superuser(f"show {name}", node) for name in ALLOWED} == ALLOWED
        destinations = shop.setting("log_destination", node)
        assert "jsonlog" in destinations and "stderr" in destinations
        assert list(shop.folder(node).glob("log/*.json"))
    assert not admits(shop, ssl_max_protocol_version="TLSv1.2")
    for options in ({"sslmode": "disable", "channel_binding": "disable"}, {"dbname": "postgres"}):
        with pytest.raises(psycopg.OperationalError, match="rejects connection"):
            shop.connect(**options)
    assert "hostnossl" in shop.refusal("db_configure", access=["hostnossl all all all md5"])


@pytest.mark.long
def test_a_root_certificate_of_the_system_user_stops_no_standby(make_site, tmp_path):
    def give_home(site, _):
        home = site.disks / "home"
        (home / ".postgresql").mkdir(parents=True)
        shutil.copy(issue(site, tmp_path / "other")[2], home / ".postgresql/root.crt")
        for node in site.nodes:
            mount_for(node, home, pwd.getpwnam("postgres").pw_dir)

    site = make_site(2, prepare=give_home)
    shop = site.create()
    shop.wait_complete()
    shop.exec("db_switchover").check()
    shop.wait_complete()
    with open_source("outside") as source:
        refusal = Import(site, source, site.nodes[:1]).dry_run().description
    assert "certificate verify failed" in refusal
