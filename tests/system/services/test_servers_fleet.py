"""`--confirm-within` with `--wait` stops a bad value at the first of 200 servers with nginx.

A good one reaches all, also if nodes die or servers restart meanwhile.

TIEBEAM_RENDERERS sets another number of servers.
"""

import contextlib
import os
import subprocess
import time

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, need, program, wait_for
from lab.neighbour import serving
from lab.nginx import verify_script
from lab.render import Renderer, Server
from lab.servers import states
from lab.watchers import Service

SERVERS = int(os.environ.get("TIEBEAM_RENDERERS", 200))
PATH = "app/shop/port"
# Each value has a log of its own, in which nginx notes that it has loaded it.
TEXT = """daemon off; pid pid; error_log {{ app.shop.port }}.log notice; events {}
http { access_log off; server { listen unix:web.sock;
    return {{ 200 if app.shop.port is even else 503 }} "{{ app.shop.port }}.log";
} }
"""
VERIFY = verify_script("--unix-socket web.sock localhost", pause_s=0.1)
# Odd values are bad.
CHANGES = [
    (8001, []),
    (8002, []),
    (8003, ["master"]),
    (8005, ["follower"]),
    (8006, ["follower", "master"]),
]
WITH_RESTARTS = 8008


class Web(Server):
    """A server with its nginx and its watcher, which end with `stack`."""

    def __init__(self, stack, service, folder):
        super().__init__(service, folder)
        reload, verify = self.shell("kill -HUP $(cat pid)"), [*self.shell(VERIFY), "a.conf"]
        self.write_template(TEXT, reads=["app/shop"], reload=reload, verify=verify)
        self.running = stack.enter_context(contextlib.ExitStack())
        self.boot()

    def boot(self):
        folder = self.folder
        self.render("--no-reload")
        nginx = [need("nginx"), "-p", folder, "-c", self.file, "-e", "stderr"]
        self.nginx = self.running.enter_context(
            serving(nginx, folder / "nginx.out", str(folder / "web.sock"))
        )
        wait_for("nginx has a pid", lambda: self.text("pid"))
        # Real servers take no CPU time from the nodes.
        self.watcher = self.running.enter_context(
            self.watch("--var", f"name={folder.name}", launcher=["nice"])
        )

    def restart(self):
        self.watcher.stop()
        self.nginx.terminate()
        self.nginx.wait(PATIENCE)
        self.running.close()
        self.boot()


def restart_during_change(servers, value):
    """Half of them restart at once, and each other one as soon as it installs the value."""
    for server in servers[::2]:
        server.restart()
    left = servers[1::2]

    def installing():
        return next((server for server in left if f"{value}.log" in server.text()), None)

    while left:
        server = wait_for("an installation", installing, pause=0.02)
        server.restart()
        left.remove(server)


def start_change(cluster, value, folder):
    argv = [program("tiebeam"), "config", "set", PATH, str(value), "--confirm-within", "10m"]
    return Renderer([*argv, "--wait"], cluster.cli_environment(), folder / "log")


def change(cluster, value, victims, folder, restarting=()):
    """Kills one node after the other. The last stays dead until the command has ended."""
    with start_change(cluster, value, folder) as command:
        wait_for("the change", lambda: f"{value}" in command.log(), pause=0.02)
        dead = None
        for victim in victims:
            if dead:
                dead.start()
            master = cluster.master()
            dead = next(it for it in cluster.nodes if (it is master) == (victim == "master"))
            dead.kill9()
        restart_during_change(list(restarting), value)
        assert command.process.wait(3 * PATIENCE) == value % 2
    if value % 2 == 0:
        [waiting] = cluster.output("cluster_info")["unconfirmed"]
        cluster.cli("confirm", waiting["job"])
    assert not cluster.output("cluster_info")["unconfirmed"]
    assert (cluster.client.config_get(PATH) == value) == (value % 2 == 0)
    return dead


def wait_until_current(cluster, fleet):
    wanted = {server.folder.name: "current" for server in fleet}
    wait_for("all", lambda: states(cluster) == wanted, pause=0.5)


def start_fleet(stack, cluster, folder, count):
    need("curl")
    service = Service(cluster, paths=["app/shop"])
    cluster.client.config_set(PATH, 8000)
    fleet = [Web(stack, service, folder / f"web{number:03}") for number in range(count)]
    wait_until_current(cluster, fleet)
    return fleet


def loading(fleet, value):
    return [it.folder.name for it in fleet if "start worker processes" in it.text(f"{value}.log")]


@pytest.mark.parametrize(("old", "new", "status"), [(200, 503, 22), (503, 200, 0)])
def test_verify_takes_no_answer_of_an_old_worker(tmp_path, old, new, status):
    """The two answers alternate here, as they may for 100 ms after a reload.

    `serving` takes the first connection, so the script gets the old answer first.
    """
    (tmp_path / "both.conf").write_text(
        "daemon off; pid pid; events {} http { access_log off; server { listen unix:web.sock;"
        f"if ($connection ~ [02468]$) {{ return {old} old; }} return {new} new; }} }}"
    )
    (tmp_path / "a.conf").write_text(f'return {new} "new";')
    nginx = [need("nginx"), "-p", tmp_path, "-c", "both.conf", "-e", "stderr"]
    with serving(nginx, tmp_path / "nginx.out", str(tmp_path / "web.sock")):
        ended = subprocess.run(["sh", "-c", VERIFY, "a.conf"], cwd=tmp_path, timeout=PATIENCE)
    assert ended.returncode == status


def test_a_bad_value_is_reverted_after_the_first_server(make_cluster, tmp_path):
    cluster = make_cluster()
    with contextlib.ExitStack() as stack:
        fleet = start_fleet(stack, cluster, tmp_path, 4)
        with start_change(cluster, 8001, tmp_path) as command:
            assert command.process.wait(PATIENCE) == 1
            [host] = loading(fleet, 8001)
            error = f"{host} has failed with this change: `verify` ended with exit status 22"
            assert error in command.log()
            assert "The change is reverted. The other 3 servers never loaded it." in command.log()
        assert cluster.client.config_get(PATH) == 8000
        wait_until_current(cluster, fleet)
        cluster.client.config_set(PATH, 8002)
        wait_until_current(cluster, fleet)
        assert (loading(fleet, 8001), len(loading(fleet, 8002))) == ([host], 4)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.timeout(1800)
def test_a_good_value_reaches_all_and_a_bad_one_the_first(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    with contextlib.ExitStack() as stack:
        fleet = start_fleet(stack, cluster, tmp_path, SERVERS)
        for value, victims in CHANGES:
            began = time.monotonic()
            dead = change(cluster, value, victims, tmp_path)
            assert value % 2 or len(loading(fleet, value)) == SERVERS
            end = "reverted" if value % 2 else "confirmed"
            print(f"{value}, killed {victims}: {end} after {time.monotonic() - began:.1f} s")
            if dead:
                dead.start()
            wait_until_current(cluster, fleet)
        change(cluster, WITH_RESTARTS, [], tmp_path, restarting=fleet[::10])
        wait_until_current(cluster, fleet)
        assert len(loading(fleet, WITH_RESTARTS)) == SERVERS
    loaded = {value: len(loading(fleet, value)) for value, _ in CHANGES}
    print(f"of {SERVERS} servers have loaded: {loaded}")
    for value, victims in CHANGES:
        assert value % 2 == 0 or 1 <= loaded[value] <= 1 + victims.count("master")
