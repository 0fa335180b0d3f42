"""`tiebeam template release --retry` lets servers try a value whose backend has started late."""

import contextlib

import pytest

from lab.render import Server
from lab.restore import back_up
from lab.servers import run_wait, start_waiting, wait_for_state, wait_for_states
from lab.watchers import Service

RETRY = ["template", "release", "--retry"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    service = Service(cluster)
    service.set("blue")
    return service


def start_backend(server, name):
    (server.folder / f"{name}.up").touch()


def new_proxy(service, folder, **keys):
    """It has loaded `blue`. Its `verify` tests the backend that its file names."""
    server = Server(service, folder)
    server.write_template(verify=server.shell('test -e "$(cat a.conf).up"'), **keys)
    start_backend(server, "blue")
    server.render()
    return server


def test_a_running_watcher_and_one_that_is_off_try_again(cluster, service, tmp_path):
    # With a path of its own, the last report of the one that is off stays out of the wait.
    running, other = new_proxy(service, tmp_path / "running"), Service(cluster)
    other.set("blue")
    off = new_proxy(other, tmp_path / "off")
    for server in (running, off):
        server.service.set("green")
        server.give_up()
    with running.watch() as watcher:
        watcher.wait_for_log(f"tiebeam {' '.join(RETRY)}")
        wait_for_state(service, "failing")
        start_backend(running, "green")
        start_backend(off, "green")
        assert "until a value changes" in off.render("--no-reload")
        cluster.cli(*RETRY)
        with start_waiting(service, tmp_path) as waiting:
            wait_for_state(service, "current")
            assert not waiting.process.poll(), "the wait counts a failure from before the retry"
    assert running.reloads() == ["blue", *["green", "blue"] * 2, "green"]
    off.render("--no-reload")
    assert off.text() == "green"


def test_a_value_that_still_fails_is_given_up_again(cluster, service, tmp_path):
    server = new_proxy(service, tmp_path)
    service.set("green")
    server.give_up()
    cluster.cli(*RETRY)
    server.give_up()
    with server.watch() as watcher:
        watcher.wait_for_log("until a value changes")
        run_wait(service, status=1)
    assert server.reloads() == ["blue", *["green", "blue"] * 4]


@pytest.mark.long
def test_the_wait_after_a_retry_ends_well(cluster, service, tmp_path):
    """Takes long, because in a node's first 45 s a wait expects more servers."""
    servers = [new_proxy(service, tmp_path / name, batch="100%") for name in ("web1", "web2")]
    with contextlib.ExitStack() as stack:
        watchers = [
            stack.enter_context(it.watch("--var", f"name={it.folder.name}")) for it in servers
        ]
        wait_for_states(service, "current", "current")
        service.set("green")
        for server, watcher in zip(servers, watchers, strict=True):
            watcher.wait_for_log("the old files are in place", 2)
            start_backend(server, "green")
        run_wait(service, status=1)
        cluster.cli(*RETRY)
        run_wait(service, status=0)
    assert [server.text() for server in servers] == ["green"] * 2


def test_a_retry_ends_no_hold(cluster, service, tiebeamd, tmp_path):
    server = Server(service, tmp_path)
    restore = back_up(cluster, tiebeamd)
    service.set("green")
    server.render()
    restore()
    # The first retry comes before the server has noticed the restore, and the second after it.
    for _ in range(2):
        cluster.cli(*RETRY)
        assert "the files are held" in server.render(status=1)
    with server.watch():
        assert "restore" in wait_for_state(service, "failing")["error"]
    assert server.reloads() == ["green"]
