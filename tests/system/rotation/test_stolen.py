"""The manual's procedure for a stolen node, and the three rotations under load."""

import contextlib
import os
import re

import psycopg
import pytest
import tiebeam
import yaml

from lab.approvals import in_hours
from lab.cluster import PASSWORD, PATIENCE, lacking, program, wait_for
from lab.databases import Writers, open_site
from lab.folders import CHECKOUT
from lab.neighbour import printed_by
from lab.render import Server, mark_secret
from lab.watchers import Service
from rotation.authorities import FORWARD, Authority, Rotation, accept_client_certificates, logs_in
from rotation.callers import counting, wait_for_new_user
from rotation.sessions import epoch_of, is_open, log_in, streams, wait_until_refused

pytestmark = pytest.mark.long


def superuser_password(database, node):
    return (database.folder(node) / "pgpass").read_text().strip().rpartition(":")[2]


def opens_database(database, node, user, password):
    place = {"host": node.host, "port": database.port, "dbname": database.name}
    try:
        psycopg.connect(user=user, password=password, connect_timeout=PATIENCE, **place).close()
    except psycopg.OperationalError as error:
        assert "password authentication failed" in str(error)
        return False
    return True


def run_procedure(node, folder):
    """Runs the page's commands on the node's socket. Returns each with what it has printed."""
    page = (CHECKOUT / "daemon/docs/rotation.md").read_text()
    lines = "".join(re.findall(r"^```sh\n(.*?)^```", page, re.S | re.M)).splitlines()
    variables = {"HOME": str(folder), "TIEBEAM_SOCKET": str(node.socket)}
    variables["PATH"] = f"{program('tiebeam').parent}:{os.environ['PATH']}"
    options = {"env": variables, "cwd": folder, "input": ""}
    return [(line, printed_by("sh", "-ec", line, **options)) for line in lines]


@contextlib.contextmanager
def open_ways_in(site, database, superuser, session):
    """Opens what a thief may have open, and checks afterwards that it has ended."""
    cluster, (*kept, stolen) = site.cluster, site.nodes
    (primary, *_), epoch = database.wait_complete(), epoch_of(database)
    with contextlib.ExitStack() as stack:
        # Its PostgreSQL goes on.
        stolen.kill9()
        wait_for("it is missed", lambda: "offline" in site.problems())
        assert stolen.name in streams(database, primary)
        sessions = [stack.enter_context(log_in(database, node, superuser)) for node in kept]
        account = {"username": "sleeper", "userid": 3003, "group": "exaadm"}
        deferred = cluster.connect().start("user_create", account, not_before=in_hours(1))
        thief = stack.enter_context(Service(cluster))
        cluster.output("token_revoke", username=thief.name, name="web")
        thief.token = session
        waiting = wait_for_new_user(thief, "mallory", 3004, delay_s=5)
        printed = []
        yield printed

        wait_for("the sessions' end", lambda: not any(map(is_open, sessions)))
        wait_until_refused(database, stolen)
        database.superuser("insert into numbers values (4)")
        assert list(streams(database, primary)) == [it.name for it in kept if it is not primary]
        assert database.superuser("select count(*) from numbers", stolen) == "3"
        assert epoch_of(database) == epoch
        # On a slow machine the job ends before the rotation, which then revokes its secret.
        if isinstance(secret := waiting.result()["result_output"]["one_time_secret"], str):
            with pytest.raises(tiebeam.LoginFailed):
                cluster.client.user_init("mallory", secret, PASSWORD)
        [jobs] = (text for line, text in printed if "--stage waiting" in line)
        assert f"{deferred}\t" in jobs
        cluster.cli("cancel", deferred)
        assert cluster.result(deferred).name == "CANCELLED"


def test_after_the_procedure_the_stolen_copies_open_nothing(tmp_path):
    if os.geteuid():
        lacking("root, who needs no login on the socket")
    with open_site(tmp_path) as site:
        cluster, (*kept, stolen) = site.cluster, site.nodes
        database = site.create()
        primary, *_ = database.wait_complete()
        assert primary is not stolen
        database.insert(1, 3)
        accept_client_certificates(cluster)
        mark_secret(cluster, "app/shop/password")
        cluster.client.config_set("app/shop/password", "stolen")
        cluster.user("shop", "exausers")
        for name in ("new-password", "new-admin-password"):
            (tmp_path / name).write_text(f"the-{name}")

        def invite(name, userid):
            account = {"username": name, "userid": userid, "group": "exaadm"}
            return name, cluster.output("user_create", account)["one_time_secret"]

        def token(user, name):
            return cluster.output("token_create", username=user, name=name)["token"]

        invited = invite("ann", 3001)
        pair = Authority.of(stolen).issue(tmp_path)
        superuser = superuser_password(database, stolen)
        tokens = {
            "session": cluster.connect().login().token,
            "administrator's token": token("admin", "deploy"),
            "service's token": token("shop", "servers"),
        }

        def opened(node):
            found = {name: logs_in(node, token=each) for name, each in tokens.items()}
            found["client certificate"] = logs_in(node, pair)
            found["superuser"] = opens_database(database, node, "tiebeam", superuser)
            found["database's admin"] = opens_database(database, node, "admin", PASSWORD)
            return found

        for node in kept:
            wait_for("the last token", lambda n=node: logs_in(n, token=tokens["service's token"]))
            assert all((found := opened(node)).values()), found
        with open_ways_in(site, database, superuser, tokens["session"]) as printed:
            printed += run_procedure(kept[-1], tmp_path)

        # Otherwise the setting would refuse the certificate, whatever its CA.
        accept_client_certificates(cluster)
        [made] = (yaml.safe_load(text) for line, text in printed if "token create" in line)
        new_pair = Authority.of(kept[0]).issue(tmp_path)
        for node in kept:
            wait_for("a new certificate works", lambda node=node: logs_in(node, new_pair))
            print(node.name, found := opened(node))
            assert not any(found.values())
            assert logs_in(node, token=made["token"])
            assert opens_database(database, node, "tiebeam", superuser_password(database, node))
            assert opens_database(database, node, "admin", "the-new-admin-password")
        with pytest.raises(tiebeam.LoginFailed):
            cluster.client.user_init(*invited, PASSWORD)
        cluster.client.user_init(*invite("bob", 3002), PASSWORD)
        infos = (yaml.safe_load(text) for line, text in printed if "cert info" in line)
        *_, before, after = (info["cluster_key"] for info in infos)
        assert before["old_tokens"] == ["shop/servers"]
        assert "app/shop/password" in before["old_secrets"]
        assert after["old_tokens"] == after["old_secrets"] == []
        assert cluster.client.config_get("app/shop/password", reveal=True) == "the-new-password"
        assert database.superuser("select count(*) from numbers") == "4"


@pytest.mark.parametrize("size", [1, 3])
def test_no_change_fails_and_no_commit_is_lost(tmp_path, size):
    with open_site(tmp_path, size) as site, contextlib.ExitStack() as stack:
        cluster, database = site.cluster, site.create(redundancy=min(size, 2))
        database.wait_complete(synchronous=size > 1)
        rotation = Rotation(cluster)
        cluster.ca_file = tmp_path / "ca.crt"

        def hand_out_ca():
            (tmp_path / "copy").write_text(rotation.pem)
            (tmp_path / "copy").replace(cluster.ca_file)

        hand_out_ca()
        service, client, written = Service(cluster), cluster.connect(), {}
        client.login()
        server = Server(service, tmp_path)
        service.set(-1)

        def change(number):
            """One client keeps its connection and session, and the other has new ones each time."""
            client.config_set(service.path, number)
            cluster.cli("config", "set", f"app/numbers/n{number}", number)
            written[f"n{number}"] = number

        def go_on():
            wait_for_changes()
            writers.wait_for_commit()
            newest = len(written) - 1
            renderer.wait_until("the file follows", lambda: int(server.text() or -1) >= newest)

        renderer = stack.enter_context(server.watch())
        epoch = epoch_of(database)
        postmasters = [database.postmaster(node) for node in site.nodes]
        with Writers(database) as writers, counting(change) as wait_for_changes:
            go_on()
            cluster.output("cluster_key_rotate")
            go_on()
            for step in FORWARD:
                rotation.take(step)
                hand_out_ca()
                go_on()
            database.exec("db_configure", new_superuser_password=True).check()
            go_on()
        assert cluster.client.config_get("app/numbers") == written
        renderer.wait_until("the last value", lambda: server.text() == str(len(written) - 1))
        renderer.wait_until("a whole line", lambda: renderer.log().endswith(".conf\n"))
        assert set(renderer.log().splitlines()) == {"-- reload", f"changed: {server.file}"}
        assert not writers.errors and not writers.lost()
        assert [database.postmaster(node) for node in site.nodes] == postmasters
        assert epoch_of(database) == epoch
        print(
            f"{2 * len(written)} changes, {len(writers.acknowledged)} commits, none failed or lost"
        )
