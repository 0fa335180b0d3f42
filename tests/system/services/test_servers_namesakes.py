"""Watchers with the same user, host and template's name are told apart."""

import shutil

import pytest

from lab.render import Server
from lab.servers import run_wait, wait_for_state, wait_for_states
from lab.watchers import Service


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def namesakes(cluster, tmp_path):
    """`a/web.yaml` and `b/web.yaml`, with one state directory. Only the first has a `verify`."""
    service = Service(cluster)
    service.set("good")
    strict, lax = (Server(service, tmp_path / name) for name in "ab")
    strict.write_template(verify=strict.shell("! grep bad a.conf"))
    lax.argv[-1] = strict.state
    return strict, lax


def test_both_are_listed_and_either_fails_the_wait(namesakes):
    strict, lax = namesakes
    service = strict.service
    with strict.watch(), lax.watch():
        rows = wait_for_states(service, "current", "current")
        assert len({(row["user"], row["host"], row["template"]) for row in rows}) == 1
        service.set("bad")
        wait_for_states(service, "current", "failing")
        assert "`verify`" in run_wait(service, status=1)


def test_a_restart_adds_no_row_even_with_a_fresh_state_directory(namesakes):
    strict, lax = namesakes
    service = strict.service
    with strict.watch(), lax.watch():
        wait_for_states(service, "current", "current")
    # Those two were killed, so only the state directory shows that these are the same.
    with strict.watch() as first, lax.watch() as second:
        first.wait_for_log("unchanged:")
        second.wait_for_log("unchanged:")
        wait_for_states(service, "current", "current")
        first.stop()
        second.stop()
    shutil.rmtree(strict.state)
    with strict.watch() as watcher:
        watcher.wait_for_log("changed:")
        wait_for_state(service, "current")
