"""A server is `current` only if its files have the present values, and have passed `verify`."""

import contextlib
import shutil
import signal

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.render import Server
from lab.servers import problems, run_wait, states, wait_for_state, wait_for_states
from lab.templates import HELD_TIMEOUT_S, holding
from lab.watchers import Service

# The silence after which a real watcher is gone.
SILENT_S = 90


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    service = Service(cluster)
    service.set("good")
    return service


def test_a_service_that_is_still_starting_is_behind_and_never_fails(cluster, service, tmp_path):
    server = Server(service, tmp_path)
    server.write_template(verify=server.shell("test -e up || ! echo >>refusals"), timeout_s=600)
    server.render("--no-reload")
    seen = set()

    def look():
        seen.update(states(cluster, path=service.path).values())
        return seen

    with server.watch() as watcher:
        # After the second refusal, the cluster knows the outcome of the first.
        wait_for("two refusals", lambda: look() and server.text("refusals").count("\n") > 1)
        assert look() == {"behind"}
        (tmp_path / "up").touch()
        wait_for("the start", lambda: "current" in look())
    assert seen == {"behind", "current"}
    assert "error:" not in watcher.log()
    (tmp_path / "up").unlink()
    with server.watch() as watcher:
        # Files that have passed once run no command again.
        watcher.wait_for_log("unchanged:")
    assert (server.text(), server.reloads()) == ("good", [])


def test_a_value_that_a_start_has_written_goes_with_its_revert(service, tmp_path):
    server = Server(service, tmp_path)
    with server.watch("--settle", "3s"):
        wait_for_state(service, "current")
        service.set("bad")
        server.render("--no-reload")
        service.set("good")
        wait_for("the reverted value", lambda: server.text() == "good")


def test_a_bad_value_that_a_start_has_written_fails_after_the_timeout(service, tmp_path):
    server = Server(service, tmp_path)
    server.render()
    server.write_template(verify=server.shell("! grep bad a.conf"), timeout_s=2)
    with server.watch() as watcher:
        wait_for_state(service, "current")
        # The pause stands for a splay, in which the service restarts.
        watcher.process.send_signal(signal.SIGSTOP)
        service.set("bad")
        server.render("--no-reload")
        watcher.process.send_signal(signal.SIGCONT)
        assert "`verify`" in run_wait(service, status=1)
        assert (server.text(), server.reloads()) == ("bad", ["good"])
        service.set("good")
        wait_for_state(service, "current")
    assert server.text() == "good"


@pytest.mark.long
def test_only_a_watcher_that_dies_in_its_installation_fails_the_wait(cluster, service, tmp_path):
    """One test has all kinds of silence, because each takes 90 s."""
    hosts = ("healthy", "stopped", "killed", "container")
    servers = {host: Server(service, tmp_path / host) for host in hosts}
    # A step outlives its watcher, so the test must be able to end it.
    gate = "while [ -e ../hold ] && grep -q new a.conf; do touch reached; sleep 0.1; done"
    for host, server in servers.items():
        name = "fatal" if host == "killed" else "shop"
        keys = {"name": name, "batch": "100%", "timeout_s": HELD_TIMEOUT_S}
        server.write_template(verify=server.shell(gate), **keys)
    with contextlib.ExitStack() as stack:

        def watch(host):
            return stack.enter_context(servers[host].watch("--var", f"name={host}"))

        watchers = {host: watch(host) for host in hosts}
        wait_for_states(service, *["current"] * len(hosts))
        watchers["container"].kill()
        shutil.rmtree(servers["container"].state)
        watch("container").wait_for_log("changed:")

        with holding(tmp_path / "hold"):
            service.set("new")
            for host in ("stopped", "killed"):
                reached = servers[host].folder / "reached"
                watchers[host].wait_until("`verify` runs", reached.exists)
            assert watchers["stopped"].stop() == -signal.SIGTERM
            watchers["killed"].kill()

        said = run_wait(service, status=1, limit=SILENT_S + PATIENCE)
        assert "the values fail on killed" in said and "went silent" in said
        wait_for_states(service, "current", "current", "gone", "failing")
        wanted = {"healthy": "current", "container": "current", "stopped": "gone"}
        assert states(cluster, path=service.path) == wanted | {"killed": "failing"}
        assert "gone, and not awaited: stopped" in run_wait(service, "--name", "shop", status=0)
        wait_for("the problem", lambda: problems(cluster, "fatal fails on 1 server"), pause=0.5)
        assert not problems(cluster, "shop")

        cluster.cli("template", "release", "--retry")
        run_wait(service, status=0)
        assert states(cluster, path=service.path) == wanted | {"killed": "gone"}
