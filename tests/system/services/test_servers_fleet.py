"""The manual's commands stop a bad value after the first of 200 servers, each with an nginx.

They confirm a good one, also if nodes die or servers restart meanwhile.

TIEBEAM_RENDERERS sets another number of servers.
"""

import contextlib
import os
import re
import time

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, lacking, need, program, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import serving
from lab.render import Renderer, Server
from lab.servers import states
from lab.watchers import Service

# The number of servers that load a bad value is a limit on the time until its revert.
pytestmark = [pytest.mark.long, pytest.mark.timed]
SERVERS = int(os.environ.get("TIEBEAM_RENDERERS", 200))
SPLAY_S = 60
LOADS_MAX = 20
PATH = "app/shop/port"
# Each value has a log of its own, in which nginx notes that it has loaded it.
TEXT = """daemon off; pid pid; error_log {{ app.shop.port }}.log notice; events {}
http { access_log off; server { listen unix:web.sock;
    return {{ 200 if app.shop.port is even else 503 }} "{{ app.shop.port }}.log";
} }
"""
# A reload returns before nginx serves the new file.
VERIFY = """get() { curl -s --unix-socket web.sock "$@" localhost; }
until answer=$(get) && grep -qF "$answer" a.conf; do sleep 0.1; done; get --fail"""
# Odd values are bad. A good one comes last, so that no watcher still sleeps with a bad one.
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
        reload, verify = self.shell("kill -HUP $(cat pid)"), self.shell(VERIFY)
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
        named = [need("unshare"), "--uts", "sh", "-ec", 'hostname "$0"; exec "$@"', folder.name]
        # Real servers take no CPU time from the nodes.
        self.watcher = self.running.enter_context(
            self.watch("--splay", f"{SPLAY_S}s", launcher=["nice", *named])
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
        server = wait_for("an installation", installing, SPLAY_S + PATIENCE, pause=0.02)
        server.restart()
        left.remove(server)


def manuals_wait(job):
    page = (CHECKOUT / "daemon/docs/render.md").read_text()
    line = re.search(r"^tiebeam template servers .*--wait.*", page, re.M)[0]
    return re.sub(r"\d+\.\d+", job, line)


def change(cluster, value, victims, folder, restarting=()):
    """Kills one node after the other. The last stays dead until the commands have ended."""
    environment = cluster.cli_environment() | {"PATH": str(program("tiebeam").parent)}
    ended = cluster.cli("config", "set", PATH, value, "--confirm-within", "10m")
    job = re.search(r"confirm (\d+\.\d+)", ended.stdout + ended.stderr)[1]
    with Renderer(["/bin/sh", "-c", manuals_wait(job)], environment, folder / "log") as commands:
        dead = None
        for victim in victims:
            if dead:
                dead.start()
            master = cluster.master()
            dead = next(it for it in cluster.nodes if (it is master) == (victim == "master"))
            dead.kill9()
        restart_during_change(list(restarting), value)
        assert commands.process.wait(SPLAY_S + 2 * PATIENCE) == 0
        assert not cluster.output("cluster_info")["unconfirmed"]
        assert (cluster.client.config_get(PATH) == value) == (value % 2 == 0)
    return dead


def test_a_good_value_reaches_all_and_a_bad_one_few(make_cluster, tmp_path):
    if os.geteuid():
        lacking("root")
    need("curl")
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    service = Service(cluster, paths=["app/shop"])
    cluster.client.config_set(PATH, 8000)
    hosts = [f"web{number:03}" for number in range(SERVERS)]

    def loads(value):
        return sum("start worker processes" in server.text(f"{value}.log") for server in fleet)

    with contextlib.ExitStack() as stack:
        fleet = [Web(stack, service, tmp_path / host) for host in hosts]
        wait_for("all", lambda: states(cluster) == dict.fromkeys(hosts, "current"), pause=1)
        for value, victims in CHANGES:
            began = time.monotonic()
            dead = change(cluster, value, victims, tmp_path)
            assert value % 2 or loads(value) == SERVERS
            end = "reverted" if value % 2 else "confirmed"
            print(f"{value}, killed {victims}: {end} after {time.monotonic() - began:.1f} s")
            if dead:
                dead.start()
        # The commands confirm a value only if their wait has ended with 0.
        change(cluster, WITH_RESTARTS, [], tmp_path, restarting=fleet[::10])
        assert loads(WITH_RESTARTS) == SERVERS
        wait_for("all", lambda: states(cluster) == dict.fromkeys(hosts, "current"), pause=1)
    loaded = {value: loads(value) for value, _ in CHANGES}
    print(f"of {SERVERS} servers have loaded: {loaded}")
    assert all(0 < count <= LOADS_MAX for value, count in loaded.items() if value % 2)
