"""`tiebeam render` of a release and of this build, with each other's daemon and files."""

import contextlib
import signal

import pytest

from lab.cluster import Cluster, program, wait_for
from lab.releases import daemon_of, last_release_and
from lab.render import Server
from lab.restore import back_up
from lab.servers import run_wait, states, wait_for_state
from lab.turns import Fleet
from lab.watchers import Service

pytestmark = [pytest.mark.long, pytest.mark.released]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def new_server(cluster, folder):
    server = Server(Service(cluster), folder)
    server.write_template(verify=server.shell("! grep bad a.conf"))
    server.service.set("one")
    return server


def follows(server, value):
    server.service.set(value)
    wait_for_state(server.service, "current")
    assert server.text() == value


@pytest.mark.parametrize("release", last_release_and("TIEBEAM_C3DD9765", "TIEBEAM_F9A292D6"))
def test_a_released_watcher_reports_to_this_daemon(release, cluster, tmp_path):
    server = new_server(cluster, tmp_path)
    service, server.argv[0] = server.service, daemon_of(release).with_name("tiebeam")
    with server.watch():
        wait_for_state(service, "current")
        cluster.cli("template", "release", "--retry")
        assert [*states(cluster, path=service.path).values()] == ["current"]
        follows(server, "two")
        service.set("bad")
        run_wait(service, status=1)
        # A watcher of f9a292d6 knows no retry, so a wait must not expect one.
        cluster.cli("template", "release", "--retry")
        run_wait(service, status=1)
        follows(server, "three")
    # After an upgrade of the package, the server has one row, although its reports gain an id.
    server.argv[0] = program("tiebeam")
    with server.watch() as watcher:
        watcher.wait_for_log("unchanged:")
        follows(server, "four")


@pytest.mark.older_release
def test_a_released_watcher_takes_no_turn(level_23, cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        fleet = Fleet(stack, Service(cluster), tmp_path, 2, batch=1)
        failed = fleet.fail_on_the_first("two")
        [waiting] = fleet.others(failed)
        released = fleet.add()
        released.argv[0] = level_23.with_name("tiebeam")
        released.start()
        fleet.wait_for("current", released)
        fleet.hold()
        with fleet.only(waiting):
            fleet.service.set("three")
            assert fleet.wait_for_reloads(1) == [waiting]
        assert fleet.wait_for_reloads(2) == [waiting, released]
        fleet.let_go()
        fleet.wait_until_current()


def test_these_watchers_take_turns_at_a_released_daemon(older, tmp_path):
    cluster = Cluster(tmp_path, 1)
    cluster.nodes[0].program = older
    with cluster, contextlib.ExitStack() as stack:
        fleet = Fleet(stack, Service(cluster), tmp_path / "fleet", 2, batch=1)
        fleet.fail_on_the_first("two")
        fleet.service.set("three")
        fleet.wait_until_current()


def test_this_watcher_reports_to_a_released_daemon_and_through_its_upgrade(older, tmp_path):
    cluster = Cluster(tmp_path, 1)
    [node] = cluster.nodes
    node.program = older
    with cluster:
        level = cluster.output("cluster_info")["feature_level"]
        server = new_server(cluster, tmp_path / "web")
        server.render("--no-reload")
        with server.watch() as watcher:
            wait_for_state(server.service, "current")
            server.service.set("bad")
            assert "`verify`" in wait_for_state(server.service, "failing")["error"]
            follows(server, "two")
            assert watcher.stop() == -signal.SIGTERM
        with server.watch() as watcher:
            watcher.wait_for_log("unchanged:")
            node.program = program("tiebeamd")
            node.restart()
            follows(server, "three")
            wait_for("the level", lambda: cluster.output("cluster_info")["feature_level"] > level)
            cluster.cli("template", "release", "--retry")
            follows(server, "four")
        assert "the files are held" not in watcher.log()


@pytest.mark.parametrize("release", last_release_and("TIEBEAM_C3DD9765", "TIEBEAM_F9A292D6"))
def test_both_clients_use_each_others_state_directory_and_cache(release, cluster, tmp_path):
    server = new_server(cluster, tmp_path)
    cache = tmp_path / "values"
    offline = "--cache", cache, "--socket", tmp_path / "none", "--retry-for", "0"
    clients = [daemon_of(release).with_name("tiebeam"), program("tiebeam")]
    for value, (writer, reader) in {"two": clients, "three": clients[::-1]}.items():
        server.service.set(value)
        # A busy node must not lose the race against an older cache.
        cache.unlink(missing_ok=True)
        server.argv[0] = writer
        server.render("--cache", cache)
        server.argv[0] = reader
        server.file.unlink()
        assert "is used: revision" in server.render(*offline, "--no-reload")
        assert server.text() == value
        assert server.render() == f"unchanged: {server.file}\n"


@pytest.mark.older_release
def test_a_released_record_keeps_its_failed_tries_until_a_retry(level_22, make_cluster, tmp_path):
    # A retry of another test would be news to this record.
    cluster = make_cluster()
    server = new_server(cluster, tmp_path)
    server.argv[0] = level_22.with_name("tiebeam")
    server.render()
    server.service.set("bad")
    server.give_up()
    server.argv[0] = program("tiebeam")
    assert "until a value changes" in server.render("--no-reload")
    cluster.cli("template", "release", "--retry")
    server.render("--no-reload")
    assert server.text() == "bad"


@pytest.mark.older_release
def test_a_released_record_names_no_cluster_and_still_holds(level_22, cluster, tiebeamd, tmp_path):
    server = new_server(cluster, tmp_path)
    restore = back_up(cluster, tiebeamd)
    server.service.set("newer")
    server.argv[0] = level_22.with_name("tiebeam")
    server.render()
    restore()
    server.argv[0] = program("tiebeam")
    assert "the files are held" in server.render(status=1)
    assert server.text() == "newer"
