"""The manual's page on `tiebeam render`, with a real nginx and three nodes."""

import contextlib
import os
import re
import shutil
import socket
import time

import pytest

from lab.cluster import QUICK_ELECTIONS, need, own_address, program, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import printed_by, serving
from lab.nginx import MAIN, served
from lab.render import Renderer, mark_secret

SECRET = "Zq7-lantern-Xv2"


class Shop:
    """Follows the page, with `folder` in place of /etc and /var/lib."""

    def __init__(self, stack, cluster, folder):
        self.cluster = cluster
        self.folder = folder
        self.host = own_address()
        self.file = folder / "nginx/conf.d/shop.conf"
        for part in ("nginx/conf.d", "tiebeam/render", "bin"):
            (folder / part).mkdir(parents=True)
        search = f"{folder}/bin:{program('tiebeam').parent}:{os.environ['PATH']}"
        self.environment = {"PATH": search, "HOME": str(folder)}
        self._start_nginx(stack)
        self.administer(self.block("sh"))
        self.copy_token()
        shutil.copy(cluster.ca_file, folder / "tiebeam")
        (folder / "tiebeam/render/shop.yaml").write_text(self.block("yaml"))
        (folder / "tiebeam/render.env").write_text(self.block("ini"))
        first_run = self.block("text", "$ set -a")
        load, once, enable = re.findall(r"^\$ (.*)", first_run, re.M)
        once += f" --state {folder}/tiebeam-render"
        printed = printed_by("sh", "-ec", f"{load}; {once}", env=self.environment)
        assert f"\n{printed}$ {enable}" in first_run
        unit = self._localized("etc/systemd/tiebeam-render@.service")
        start = re.search(r"^ExecStart=/usr/bin/(.*)", unit, re.M)[1]
        start = start.replace("%i", enable.partition("@")[2]).replace("%S", str(folder))
        argv = ["sh", "-ec", f"{load}; exec {start}"]
        self.watcher = stack.enter_context(Renderer(argv, self.environment, folder / "log"))
        self.watcher.wait_for_log("unchanged:")
        self.wait_for_greeting("hello")

    def _start_nginx(self, stack):
        root = self.folder / "nginx"
        (root / "nginx.conf").write_text(MAIN.format(root=root))
        (root / "conf.d/default.conf").write_text(f"server {{ listen {self.host}:8000; }}")
        nginx = self.folder / "bin/nginx"
        nginx.write_text(f'#!/bin/sh\nexec {need("nginx")} -c {root}/nginx.conf -e stderr "$@"')
        nginx.chmod(0o755)
        # `install/test_render_unit.py` has the real one.
        systemctl = self.folder / "bin/systemctl"
        systemctl.write_text('#!/bin/sh\nexec "$2" -s reload')
        systemctl.chmod(0o755)
        stack.enter_context(serving([nginx], root / "nginx.log", (self.host, 8000)))
        pid = root / "nginx.pid"
        wait_for("nginx has a pid", lambda: pid.exists() and pid.read_text())

    def _localized(self, name):
        text = (CHECKOUT / name).read_text().replace("/etc/", f"{self.folder}/")
        for node in self.cluster.nodes:
            text = text.replace(f"10.0.0.{node.id}", node.host)
        text = re.sub(r"(--settle|--splay) \d+s", r"\1 0s", text)
        return text.replace("listen ", f"listen {self.host}:").replace("localhost", self.host)

    def block(self, language, start=""):
        page = self._localized("daemon/docs/render.md")
        return re.search(f"```{language}\n({re.escape(start)}.*?)```", page, re.S)[1]

    def administer(self, script):
        environment = self.environment | self.cluster.cli_environment()
        printed_by("sh", "-ec", script, env=environment, cwd=self.folder, umask=0o077)

    def copy_token(self):
        (self.folder / "token").rename(self.folder / "tiebeam/token")

    def set(self, key, value):
        self.cluster.client.config_set(f"app/shop/{key}", value)

    def wait_for_greeting(self, greeting):
        text = f"{greeting} from {socket.gethostname()}"
        self.watcher.wait_until(text, lambda: served(self, 8080) == text)

    def greet(self, greeting):
        self.set("greeting", greeting)
        self.wait_for_greeting(greeting)


@pytest.fixture(scope="module")
def shop(make_module_cluster, tmp_path_factory):
    cluster = make_module_cluster(3, settings=QUICK_ELECTIONS)
    with contextlib.ExitStack() as stack:
        yield Shop(stack, cluster, tmp_path_factory.mktemp("shop"))


def test_a_change_is_served(shop):
    shop.greet("welcome")


def test_a_bad_value_keeps_the_site(shop):
    shop.greet("before")
    shop.set("port", 99999)
    shop.watcher.wait_for_log("error: `check` ended with exit status 1")
    assert "invalid port" in shop.watcher.log()
    wait_for("the old file", lambda: ":8080;" in shop.file.read_text())
    shop.wait_for_greeting("before")
    shop.set("port", 8080)
    shop.greet("after")


def test_a_new_secret_is_served_and_not_logged(shop):
    mark_secret(shop.cluster, "app/shop/greeting")
    shop.greet(f"{SECRET}-1")
    shop.greet(f"{SECRET}-2")
    assert shop.file.stat().st_mode & 0o777 == 0o600
    shop.set("greeting", f'"; {SECRET} "')
    shop.watcher.wait_for_log("may quote a secret")
    [output] = shop.folder.glob("tiebeam-render/template-output/*.log")
    assert SECRET in output.read_text()
    mark_secret(shop.cluster, "app/shop/greeting", {"secret": False})
    shop.greet("public")
    assert SECRET not in shop.watcher.log()


def test_a_revoked_token_is_replaced_without_a_restart(shop):
    shop.greet("old")
    logged = len(shop.watcher.log())
    shop.administer("tiebeam token revoke shop/servers")
    shop.set("greeting", "new")
    shop.watcher.wait_until("the refusal", lambda: "token" in shop.watcher.log()[logged:])
    assert '"old from' in shop.file.read_text()
    shop.administer(shop.block("sh").splitlines()[-1])
    shop.copy_token()
    shop.wait_for_greeting("new")


def test_a_change_is_served_while_the_master_is_dead(shop):
    master = shop.cluster.master()
    master.kill9()
    shop.cluster.master()
    shop.greet("failover")
    master.start()


@pytest.mark.long
def test_the_site_outlasts_a_minute_without_the_cluster(shop):
    shop.greet("evening")
    logged = len(shop.watcher.log())
    for node in shop.cluster.nodes:
        node.kill9()
    for _ in range(60):
        time.sleep(1)
        assert '"evening from' in shop.file.read_text()
    shop.wait_for_greeting("evening")
    shop.watcher.wait_until("an error", lambda: "error:" in shop.watcher.log()[logged:])
    for node in shop.cluster.nodes:
        node.start(wait=False)
    shop.cluster.master()
    began = time.monotonic()
    shop.greet("morning")
    print(f"served {time.monotonic() - began:.1f} s after the election")
    print(shop.watcher.log()[logged:])
