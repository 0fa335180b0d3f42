"""With `--cache`, lost files come back although the present values cannot be installed."""

import pytest

from lab.cluster import own_address, wait_for
from lab.neighbour import certificate
from lab.render import Server
from lab.servers import wait_for_state
from lab.watchers import Service


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def cache_of(server):
    return "--cache", server.folder / "values"


def cached_server(cluster, folder, command):
    """It has loaded and cached `good`. The present value fails the template's `command`."""
    server = Server(Service(cluster), folder)
    server.write_template(**{command: server.shell("! grep bad a.conf")})
    server.service.set("good")
    server.render(*cache_of(server))
    server.service.set("bad")
    return server


def run_without_file(server, *flags, status, **variables):
    """Returns the cache's warning. A run that a busy node has not answered in time is repeated."""

    def look():
        server.file.unlink()
        ended = server.try_render(*cache_of(server), *flags, **variables)
        return "does not answer" not in ended.stdout and ended

    ended = wait_for("an answer", look)
    assert (ended.returncode, server.text()) == (status, "good"), ended.stdout
    [warning] = [line for line in ended.stdout.splitlines() if "is used: revision" in line]
    return warning


def watch_without_file(server):
    server.file.unlink()
    with server.watch(*cache_of(server)) as watcher:
        # Before that, the cluster may still have the report of an earlier watcher.
        watcher.wait_for_log("error:")
        wait_for_state(server.service, "failing")
    assert server.text() == "good"


def test_after_a_failed_check(cluster, tmp_path):
    server = cached_server(cluster, tmp_path, "check")
    assert f"{server.file} is missing" in run_without_file(server, "--no-reload", status=1)
    assert server.reloads() == ["good"]
    run_without_file(server, status=1)
    watch_without_file(server)
    assert set(server.reloads()) == {"good"}


def test_after_a_value_was_given_up_which_gets_no_further_try(cluster, tmp_path):
    server = cached_server(cluster, tmp_path, "verify")
    server.give_up()
    run_without_file(server, "--no-reload", status=0)
    watch_without_file(server)
    assert server.reloads().count("bad") == 2
    # A run by hand always tries the present value.
    run_without_file(server, status=1)
    watch_without_file(server)
    assert server.reloads().count("bad") == 3
    server.file.unlink()
    assert f"{server.file} is missing" in server.render("--no-reload")


def test_with_another_ca_the_warning_names_the_certificate(cluster, tmp_path):
    server = cached_server(cluster, tmp_path, "check")
    certificate(tmp_path, own_address())
    warning = run_without_file(server, status=0, TIEBEAM_CA=str(tmp_path / "authority.pem"))
    assert "certificate" in warning.replace(str(tmp_path), "")
