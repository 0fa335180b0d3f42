"""A watcher that is killed, as a container is, makes neither good values nor a wait fail."""

import contextlib
import shutil
import signal
import time

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.render import Server
from lab.servers import counts, listing, problems, run_wait, states, wait_for_state, wait_for_states
from lab.templates import HELD_TIMEOUT_S, holding
from lab.watchers import Service

# The silence after which a real watcher is gone.
SILENT_S = 90
# A namesake replaces a watcher whose call was cut 10 s ago.
BEYOND_REPLACEMENT_S = 15
SIZES = [1, pytest.param(3, marks=pytest.mark.long)]


def new_service(cluster):
    service = Service(cluster)
    service.set("good")
    return service


def watch(server):
    return server.watch("--var", f"name={server.folder.name}")


def slow_server(service, folder):
    """Its `reload` waits while the file `hold` exists. A step outlives its watcher."""
    server = Server(service, folder)
    reload = server.shell("while [ -e hold ]; do touch reached; sleep 0.1; done")
    server.write_template(reload=reload, timeout_s=HELD_TIMEOUT_S)
    return server


def kill_in_reload(server, watcher):
    watcher.wait_until("`reload` runs", (server.folder / "reached").exists)
    watcher.kill()


def wait_for_silence(service, *hosts):
    def look():
        now = states(service.cluster, path=service.path)
        return all(now[host] != "behind" for host in hosts) and now

    return wait_for("the silence counts", look, SILENT_S + PATIENCE, pause=1)


def assert_rows_stay(service, *wanted):
    until = time.monotonic() + BEYOND_REPLACEMENT_S
    while time.monotonic() < until:
        rows = listing(service.cluster, path=service.path).output
        assert sorted(row["state"] for row in rows) == sorted(wanted), rows
        time.sleep(0.5)


@pytest.mark.long
def test_a_new_watcher_that_is_killed_in_its_first_reload_is_gone(make_cluster, tmp_path):
    cluster = make_cluster()
    shop, wiki = new_service(cluster), new_service(cluster)
    steady, new = slow_server(shop, tmp_path / "steady"), slow_server(shop, tmp_path / "new")
    with watch(steady), watch(Server(wiki, tmp_path / "wiki")):
        wait_for_state(shop, "current")
        with holding(new.folder / "hold"), watch(new) as watcher:
            wait_for_states(shop, "current", "behind")
            kill_in_reload(new, watcher)
        assert wait_for_silence(shop, "new") == {"steady": "current", "new": "gone"}
        wiki.set("better")
        ended = cluster.cli("template", "servers", "--wait", "1h")
        assert "gone, and not awaited: new" in ended.stdout + ended.stderr
        wanted = {"current": 2, "gone": 1}
        wait_for("the metric", lambda: counts(cluster, cluster.master()) == wanted, pause=0.5)
        assert not problems(cluster, "server")


@pytest.mark.long
def test_a_watcher_that_dies_while_it_replaces_its_values_fails(make_cluster, tmp_path):
    """One of them has installed the old values before its restart."""
    cluster = make_cluster()
    service = new_service(cluster)
    running, restarted = (slow_server(service, tmp_path / it) for it in ("running", "restarted"))
    with watch(running) as watcher:
        with watch(restarted):
            wait_for_states(service, "current", "current")
        with holding(running.folder / "hold"), holding(restarted.folder / "hold"):
            service.set("fatal")
            kill_in_reload(running, watcher)
            with watch(restarted) as second:
                kill_in_reload(restarted, second)
    hosts = ("running", "restarted")
    assert wait_for_silence(service, *hosts) == dict.fromkeys(hosts, "failing")
    assert "went silent" in run_wait(service, status=1)
    wait_for("the problem", lambda: problems(cluster, "fails on 2 servers"), pause=0.5)


@pytest.mark.parametrize("command", ["check", "verify"])
def test_a_first_installation_that_fails_counts(make_cluster, tmp_path, command):
    service = new_service(make_cluster())
    server = Server(service, tmp_path)
    server.write_template(**{command: server.shell("false")})
    with server.watch():
        assert f"`{command}`" in wait_for_state(service, "failing")["error"]
        assert "the values fail" in run_wait(service, status=1)


@pytest.mark.parametrize("size", SIZES)
def test_a_container_that_is_made_anew_replaces_its_row(make_cluster, tmp_path, size):
    cluster = make_cluster(size)
    service = new_service(cluster)
    server = Server(service, tmp_path / "web1")
    with watch(server):
        # In a node's first 45 s, a wait expects more servers.
        run_wait(service, status=0)
        # This gives a fresh report, so the wait below ends before the silence could count.
        service.set("better")
        run_wait(service, status=0)
    shutil.rmtree(server.folder)
    server = Server(service, tmp_path / "web1")
    with watch(server) as watcher:
        watcher.wait_for_log("changed:")
        service.set("best")
        cluster.cli("template", "servers", "--path", service.path, "--wait", "60s")
        assert server.text() == "best"
        assert states(cluster, path=service.path) == {"web1": "current"}


@pytest.mark.parametrize("size", SIZES)
def test_living_namesakes_keep_their_rows_through_restarts_of_nodes(make_cluster, tmp_path, size):
    cluster = make_cluster(size, settings=QUICK_ELECTIONS if size > 1 else None)
    service = new_service(cluster)
    first, second = (Server(service, tmp_path / name) for name in "ab")
    first.write_template(verify=first.shell("! grep bad a.conf"))
    with contextlib.ExitStack() as stack:
        older = stack.enter_context(first.watch())
        wait_for_state(service, "current")
        # It makes no new call, but its open one is not cut.
        older.process.send_signal(signal.SIGSTOP)
        younger = stack.enter_context(second.watch())
        wait_for_states(service, "current", "current")
        assert_rows_stay(service, "current", "current")
        older.process.send_signal(signal.SIGCONT)
        for node in cluster.nodes:
            # One namesake starts after the node's end has cut the call of the other.
            assert node.stop() == 0
            younger.kill()
            younger = stack.enter_context(second.watch())
            node.start()
            younger.wait_for_log("unchanged:")
            wait_for_states(service, "current", "current")
            assert_rows_stay(service, "current", "current")
        service.set("bad")
        wait_for_states(service, "current", "failing")
        assert "`verify`" in run_wait(service, status=1)
