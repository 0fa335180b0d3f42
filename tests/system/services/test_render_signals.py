"""A watcher ends with its terminal. Any other SIGHUP reloads it, and a lost log is no failure."""

import contextlib
import os
import signal
import subprocess

import pytest

from lab.cluster import PATIENCE, need
from lab.render import Server
from lab.servers import wait_for_state
from lab.watchers import Service

# The tests themselves may run under `nohup`, and a watcher would inherit that.
WITH_ALL_SIGNALS = ["env", "--default-signal"]
# For 2 s after a SIGHUP, a watcher expects the loss of its terminal.
HANGUP_S = 3


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def new_server(cluster, folder):
    server = Server(Service(cluster), folder)
    server.service.set("one")
    return server


@contextlib.contextmanager
def on_terminal(server, *launcher):
    """Yields a watcher that is current, and the file whose closing hangs up its terminal."""
    ours, theirs = (open(end, "r+b", buffering=0) for end in os.openpty())  # noqa: SIM115
    launcher = [need("setsid"), "--ctty", *WITH_ALL_SIGNALS, *launcher]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    # `nohup` writes its log into the working directory.
    with ours, theirs, server.watch(launcher=launcher, cwd=server.folder, **streams) as watcher:
        wait_for_state(server.service, "current")
        yield watcher, ours


def follows(server, value):
    server.service.set(value)
    wait_for_state(server.service, "current")
    assert value in server.text()


def reloads_on_sighup(server, watcher):
    server.write_template("edited {{ VALUE }}")
    watcher.process.send_signal(signal.SIGHUP)
    watcher.wait_until("the edited template", lambda: server.text() == "edited one")


def test_a_watcher_ends_with_its_terminal_unless_it_runs_under_nohup(cluster, tmp_path):
    plain, lasting = (new_server(cluster, tmp_path / name) for name in ("plain", "lasting"))
    with on_terminal(lasting, "nohup") as (_, first), on_terminal(plain) as (watcher, second):
        first.close()
        second.close()
        assert watcher.process.wait(PATIENCE) == -signal.SIGHUP
        follows(lasting, "two")


def test_sighup_only_reloads_while_the_terminal_is_open(cluster, tmp_path):
    server = new_server(cluster, tmp_path)
    with on_terminal(server) as (watcher, terminal):
        reloads_on_sighup(server, watcher)
        with pytest.raises(subprocess.TimeoutExpired):
            watcher.process.wait(HANGUP_S)
        follows(server, "two")
        terminal.close()
        assert watcher.process.wait(PATIENCE) == -signal.SIGHUP


def test_without_a_terminal_and_with_a_full_log_it_reloads_and_ends_by_sigterm(cluster, tmp_path):
    server = new_server(cluster, tmp_path)
    server.write_template(verify=server.shell("cat a.conf"))
    launcher = [need("setsid"), *WITH_ALL_SIGNALS]
    with (
        open("/dev/full", "wb") as full,
        server.watch(launcher=launcher, stdout=full, stderr=full) as watcher,
    ):
        wait_for_state(server.service, "current")
        reloads_on_sighup(server, watcher)
        follows(server, "two")
        assert watcher.stop() == -signal.SIGTERM
