"""When the cluster goes back in time, servers keep their newer files until somebody decides."""

import contextlib
import shutil
import signal

import pytest

from lab.cluster import wait_for
from lab.render import Server, mark_secret
from lab.restore import back_up
from lab.servers import problems, wait_for_state
from lab.watchers import Service


def add_server(cluster, folder):
    folder.mkdir()
    server = Server(Service(cluster, reveal=True), folder)
    mark_secret(cluster, server.service.path)
    server.service.set("old")
    return server


def follows(server, value):
    server.service.set(value)
    wait_for_state(server.service, "current")
    assert server.text() == value


def holds(server, text="new"):
    assert "restore" in wait_for_state(server.service, "failing")["error"]
    assert server.text() == server.reloads()[-1] == text


def test_a_hold_and_its_three_ends(make_cluster, tiebeamd, tmp_path):
    cluster = make_cluster()
    names = ("equal", "mended", "forced", "released")
    equal, mended, forced, released = (add_server(cluster, tmp_path / name) for name in names)
    restore = back_up(cluster, tiebeamd)
    equal.render()
    forced.service.set("new")
    forced.render()
    # `--force` in a unit's options must not take every later restore.
    with mended.watch(), released.watch("--force"):
        follows(mended, "new")
        follows(released, "new")
        assert "tiebeam render" in restore()

        assert "--force" in forced.render(status=1)
        assert "restore" in forced.render("--no-reload")
        assert forced.text() == "new"
        forced.render("--force")
        forced.service.set("later")
        forced.render()
        assert forced.reloads() == ["new", "old", "later"]

        equal.render()
        equal.service.set("later")
        equal.render()
        assert equal.reloads() == ["old", "later"]

        holds(mended)
        reloads = mended.reloads()
        mended.service.set("new")
        wait_for_state(mended.service, "current")
        follows(mended, "later")
        assert mended.reloads() == [*reloads, "later"]

        holds(released)
        wait_for("the problem", lambda: problems(cluster, "restore"), pause=0.5)
        assert "tiebeam template release" in cluster.cli("status", check=False).stdout
        cluster.cli("template", "release")
        wait_for_state(released.service, "current")
        assert released.text() == "old"


@pytest.mark.long
def test_nothing_else_ends_a_hold(make_cluster, tiebeamd, tmp_path):
    """Not a release in the backup, another value, a restart, or the release of another restore."""
    cluster = make_cluster()
    server = add_server(cluster, tmp_path / "web")
    cluster.output("template_release")
    restore = back_up(cluster, tiebeamd)
    for _ in range(2):
        with server.watch() as watcher:
            follows(server, "new")
            restore()
            holds(server)
            # The revision passes that of the files.
            for number in range(8):
                server.service.set(f"other {number}")
            watcher.process.send_signal(signal.SIGHUP)
            holds(server)
        server.render(status=1)
        with server.watch() as watcher:
            watcher.wait_for_log("restore")
            holds(server)
            cluster.output("template_release")
            wait_for_state(server.service, "current")
            assert server.text() == "other 7"
    wait_for("the problem's end", lambda: not problems(cluster, "template release"), pause=0.5)


@pytest.mark.long
def test_a_release_that_a_server_has_missed_does_not_cover_a_later_restore(
    make_cluster, tiebeamd, tmp_path
):
    cluster = make_cluster()
    server = add_server(cluster, tmp_path / "web")
    server.render()
    cluster.output("template_release")
    server.service.set("other")
    back_up(cluster, tiebeamd)()
    server.render(status=1)
    cluster.output("template_release")
    server.render()
    assert server.reloads() == ["old", "other"]


@pytest.mark.long
def test_force_by_hand_frees_the_running_watcher(make_cluster, tiebeamd, tmp_path):
    cluster = make_cluster()
    server = add_server(cluster, tmp_path / "web")
    restore = back_up(cluster, tiebeamd)
    with server.watch():
        follows(server, "new")
        restore()
        holds(server)
        server.render("--force")
        wait_for_state(server.service, "current")
        follows(server, "later")


@pytest.mark.long
def test_the_same_backup_twice(make_cluster, tiebeamd, tmp_path):
    """Both restores give the same incarnation, and no file changes between them."""
    cluster = make_cluster()
    server = add_server(cluster, tmp_path / "web")
    restore = back_up(cluster, tiebeamd)
    for _ in range(2):
        server.service.set("new")
        server.render()
        restore()
        assert "restore" in server.render(status=1)
    assert server.reloads() == ["new"]


@contextlib.contextmanager
def stopped(node):
    assert node.stop() == 0
    yield
    node.start()


@pytest.mark.long
def test_a_lower_revision_is_a_restore(make_cluster, tmp_path):
    """The snapshot of a virtual machine brings the old data back with the same incarnation."""
    cluster = make_cluster()
    node, server = cluster.master(), add_server(cluster, tmp_path / "web")
    with stopped(node):
        shutil.copytree(node.data, tmp_path / "snapshot", ignore=shutil.ignore_patterns("*.sock"))
    server.service.set("new")
    server.render()
    with stopped(node):
        shutil.rmtree(node.data)
        shutil.move(tmp_path / "snapshot", node.data)
    # The hold outlasts the time in which the revision is lower.
    for number in range(3):
        assert "restore" in server.render(status=1)
        server.service.set(f"other {number}")
    cluster.output("template_release")
    server.render()
    assert server.reloads() == ["new", "other 2"]
