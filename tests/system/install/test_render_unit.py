"""The manual's templates under systemd, with the package's unit and Debian's nginx and HAProxy."""

import contextlib
import json
import re
import shutil
from pathlib import Path

import pytest
import yaml

from lab.cluster import need, wait_for
from lab.container import NODE_SETTINGS, Container
from lab.folders import CHECKOUT
from lab.neighbour import printed_by

# The first test waits for the packages.
pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

DATA = "/var/lib/tiebeam"
# The node listens there.
TAKEN_PORT = 20003
NGINX = "user root; pid /run/nginx.pid; events {} http { include conf.d/*.conf; }"
HAPROXY = """frontend shop
  mode http
  timeout client 90s
  bind :{{ app.shop.proxy.port }}
  http-request return status 200 content-type text/plain string {{ app.shop.proxy.text }}
"""


def block(page, start):
    text = (CHECKOUT / f"daemon/docs/{page}.md").read_text().replace("10.0.0.", "127.0.0.")
    return re.search(rf"```\w+\n({re.escape(start)}.*?)```", text, re.S)[1]


class Machine(Container):
    """A server that is also the cluster's only node."""

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def borrow(self, *names):
        """Copies programs of this machine, because the container has no network."""
        programs = [need(name) for name in names]
        libraries = re.findall(r"=> (/\S+)", printed_by("ldd", *programs))
        units = [f"/lib/systemd/system/{name}.service" for name in names]
        for file in map(Path, programs + libraries + units):
            copy = self.root / file.relative_to("/")
            if file.exists() and not copy.exists():
                shutil.copy(file, copy)

    def watch(self, name, template):
        self.write(f"/etc/tiebeam/render/{name}.yaml", json.dumps(template))
        self.run(f"systemctl start tiebeam-render@{name}")

    def show(self, name, key):
        return self.run(f"systemctl show --value --property {key} tiebeam-render@{name}")

    def wait_for_status(self, name, text="up to date"):
        wait_for(f"the status {text}", lambda: text in self.show(name, "StatusText"), pause=0.3)

    def wait_for_output(self, script, text):
        wait_for(f"{script}: {text}", lambda: text in self.run(f"{script} || true"), pause=0.3)

    def wait_until_served(self, port, text):
        self.wait_for_output(f"curl -s localhost:{port}", text)

    def set(self, path, value):
        self.run(f"tiebeam config set app/{path} '{json.dumps(value)}'")


@pytest.fixture(scope="module")
def installed(shared):
    with contextlib.ExitStack() as stack:
        machine = Machine(stack, shared)
        machine.borrow("nginx", "haproxy", "curl")
        machine.write("/etc/nginx/nginx.conf", NGINX)
        settings = re.sub(r" \d+s", " 0s", block("render", "TIEBEAM_URL"))
        machine.write("/etc/tiebeam/render.env", settings)
        machine.run(f"""apt-get install --yes /mnt/1/*.deb
            mkdir -p /etc/nginx/conf.d /etc/haproxy /var/lib/nginx /var/log/nginx
            tiebeamd init --data {DATA} --node-id 11 --name n11 --cluster prod \
                --listen 127.0.0.11:{TAKEN_PORT}
            echo '{block("services", "files:")}{NODE_SETTINGS}' >> {DATA}/tiebeamd.yaml
            systemctl start tiebeamd
            umask 077; cd /etc/tiebeam; cp {DATA}/keys/ca.crt .
            {block("render", "tiebeam config set app/shop ")}""")
        yield machine


@pytest.fixture
def machine(installed):
    installed.run("systemctl reset-failed; systemctl start tiebeamd nginx")
    installed.set("shop", {"port": 8080, "greeting": "hello"})
    yield installed
    print(installed.run("journalctl --lines 80 -u 'tiebeam-render@*' -u nginx -u haproxy"))
    installed.run("systemctl stop 'tiebeam-render@*' nginx haproxy; rm -f /etc/nginx/conf.d/*")
    installed.run("rm -f /etc/haproxy/*; journalctl --rotate --vacuum-size=1")


def greeting_in(path, **file):
    return {"reads": ["app/shop"], "files": {path: {"text": "{{ app.shop.greeting }}"} | file}}


def test_the_example_gives_up_a_taken_port_and_starts_nginx(machine):
    machine.watch("shop", yaml.safe_load(block("render", "reads:")))
    machine.wait_for_status("shop")
    machine.set("shop/port", TAKEN_PORT)
    machine.wait_for_status("shop", "until a value changes")
    errors = "journalctl -p warning -u tiebeam-render@shop"
    machine.wait_for_output(errors, "until a value changes")
    assert machine.run(errors).count("the old files are in place") == 2
    assert "changed:" not in machine.run(errors)
    machine.wait_until_served(8080, "hello")
    machine.run("systemctl stop nginx")
    machine.set("shop/port", 8081)
    machine.wait_until_served(8081, "hello")
    machine.wait_for_status("shop")


def test_two_units_take_turns_and_a_taken_port_is_reverted(machine):
    """A copy of the unit, with another name and state, stands for a second server."""
    machine.run("""sed 's|%S/tiebeam-render|/var/lib/twin --var name=twin|' \\
        /lib/systemd/system/tiebeam-render@.service >/etc/systemd/system/tiebeam-render@twin.service
        systemctl daemon-reload""")
    template = yaml.safe_load(block("render", "reads:")) | {"name": "turns"}
    machine.watch("first", template)
    machine.wait_for_status("first")
    gate = ["sh", "-c", "while grep -q wait /srv/twin && [ -e /srv/hold ]; do sleep 0.1; done"]
    machine.watch("twin", greeting_in("/srv/twin") | {"name": "turns", "verify": gate})
    machine.wait_for_status("twin")

    said = machine.run(
        f"! tiebeam config set app/shop/port {TAKEN_PORT} --confirm-within 10m --wait 2>&1"
    )
    assert "has failed with this change: `verify`" in said and "The change is reverted." in said
    assert machine.run("tiebeam config get app/shop/port") == "8080"
    machine.wait_for_status("first")
    machine.wait_until_served(8080, "hello")

    machine.run("touch /srv/hold; systemctl kill --signal STOP tiebeam-render@first")
    machine.set("shop/greeting", "wait")
    machine.wait_for_output("cat /srv/twin", "wait")
    machine.run("systemctl kill --signal CONT tiebeam-render@first")
    machine.wait_for_status("first", "waiting for its turn")
    machine.wait_until_served(8080, "hello")
    machine.run("systemctl stop tiebeam-render@twin")
    machine.wait_until_served(8080, "wait")
    machine.run("rm /srv/hold")


def test_an_undo_lets_nginx_start_again_although_its_reload_cannot(machine):
    template = yaml.safe_load(block("render", "reads:"))
    machine.watch("undo", template | {"reload": ["systemctl", "reload", "nginx"], "verify": []})
    machine.wait_for_status("undo")
    machine.set("shop/port", TAKEN_PORT)
    machine.wait_for_output("journalctl -u tiebeam-render@undo | grep -c changed:", "2")
    machine.run("! systemctl restart nginx")
    machine.set("shop/port", 8080)
    machine.wait_for_status("undo", "Start the service")
    machine.run("systemctl start nginx")
    machine.wait_until_served(8080, "hello")
    machine.wait_for_status("undo")


def test_the_example_for_nodes_refuses_a_taken_port_and_starts_nginx(machine):
    machine.write("/root/nginx.yaml", block("services", "name: nginx"))
    machine.write("/usr/share/nginx/html/health", "well")
    machine.set("web/port", 8090)
    machine.run("tiebeam node label nid: 11 set: '{role: web}'")
    machine.run("tiebeam template set /root/nginx.yaml --wait")
    assert "`verify`" in machine.run(f"! tiebeam config set app/web/port {TAKEN_PORT} --wait 2>&1")
    machine.run("systemctl stop nginx; tiebeam config set app/web/port 8091 --wait")
    assert machine.run("curl -s localhost:8091/health") == "well"


@pytest.fixture
def proxy(machine):
    before_start = block("render", "[Service]").replace("shop.yaml", "proxy.yaml")
    machine.write("/etc/systemd/system/haproxy.service.d/render.conf", before_start)
    machine.run("systemctl daemon-reload")
    machine.set("shop/proxy", {"port": 8070, "text": "one"})
    template = greeting_in("/etc/haproxy/haproxy.cfg", text=HAPROXY)
    template["check"] = ["haproxy", "-c", "-f", "{staged}"]
    machine.watch("proxy", template | {"reload": ["systemctl", "restart", "haproxy"]})
    machine.wait_for_status("proxy")
    machine.wait_until_served(8070, "one")


def test_haproxy_renders_before_each_start_and_always_starts(machine, proxy):
    machine.set("shop/proxy/text", "two")
    machine.wait_until_served(8070, "two")
    machine.wait_for_output("journalctl -u haproxy", "another run reloads")
    assert "error" not in machine.run("journalctl -u tiebeam-render@proxy")
    machine.wait_for_output("journalctl -u tiebeam-render@proxy | grep -c changed:", "2")
    machine.run("systemctl stop tiebeam-render@proxy")
    for event in [
        "tiebeam config set app/shop/proxy/text three",
        "tiebeam config set app/shop/proxy/port 99999",
        "systemctl stop tiebeamd",
    ]:
        machine.run(f"{event}; systemctl reset-failed haproxy; systemctl restart haproxy")
        assert machine.run("curl -s localhost:8070") == "three"


def test_haproxy_outlives_a_port_with_which_it_cannot_start(machine, proxy):
    machine.run("systemctl reset-failed haproxy")
    machine.set("shop/proxy/port", TAKEN_PORT)
    machine.wait_for_status("proxy", "until a value changes")
    machine.wait_until_served(8070, "one")


def test_the_unit_starts_without_the_cluster_and_the_owner(machine):
    machine.run("systemctl stop tiebeamd")
    machine.watch("early", greeting_in("/srv/early", owner="late"))
    assert machine.show("early", "ActiveState") == "active"
    assert "nss-user-lookup.target" in machine.show("early", "After")
    machine.wait_for_status("early", "error")
    machine.run("systemctl start tiebeamd")
    machine.wait_for_status("early", 'no user "late"')
    machine.run("useradd --system late")
    machine.wait_for_status("early")
    assert machine.run("stat -c %U /srv/early") == "late"
    assert machine.show("early", "NRestarts") == "0"


def test_a_reload_keeps_the_watcher_and_a_stop_is_no_failure(machine):
    machine.watch("plain", greeting_in("/srv/plain"))
    machine.wait_for_status("plain")
    pid = machine.show("plain", "MainPID")
    edited = greeting_in("/srv/plain", text="edited")
    machine.write("/etc/tiebeam/render/plain.yaml", json.dumps(edited))
    machine.run("systemctl reload tiebeam-render@plain")
    machine.wait_for_output("cat /srv/plain", "edited")
    assert machine.show("plain", "MainPID") == pid
    machine.run("systemctl stop tiebeam-render@plain")
    assert machine.show("plain", "ActiveState") == "inactive"
    assert machine.show("plain", "Result") == "success"


def test_a_typing_error_fails_the_reload_and_the_restart(machine):
    machine.watch("typo", greeting_in("/srv/typo"))
    machine.run("sed -i s/reads/raeds/ /etc/tiebeam/render/typo.yaml")
    machine.run("! systemctl reload tiebeam-render@typo")
    machine.set("shop/greeting", "still")
    machine.wait_for_output("cat /srv/typo", "still")
    machine.run("! systemctl restart tiebeam-render@typo")
    machine.wait_for_output("journalctl -p warning -t tiebeam", "raeds")


def test_the_unit_of_release_6808c253_works(machine):
    unit = printed_by("git", "-C", CHECKOUT, "show", "6808c253:etc/systemd/tiebeam-render@.service")
    machine.write("/etc/systemd/system/tiebeam-render@older.service", unit)
    machine.run("systemctl daemon-reload")
    machine.watch("older", greeting_in("/srv/older"))
    assert machine.show("older", "Type") == "exec"
    machine.wait_for_output("cat /srv/older", "hello")
    machine.set("shop/greeting", "again")
    machine.wait_for_output("cat /srv/older", "again")


def test_the_agents_unit_serves_only_its_users_also_after_a_start_in_an_outage(machine):
    settings = machine.run("grep ^TIEBEAM_ /etc/tiebeam/render.env")
    machine.write("/etc/tiebeam/agent.env", f"{settings}\nOPTIONS=--users daemon\n")
    machine.run("systemctl start tiebeam-agent")
    read = "runuser -u {} -- curl -s 'localhost:8500/v1/kv/shop/port?raw'"
    assert machine.run(read.format("daemon")) == "8080"
    assert "not in --users" in machine.run(read.format("nobody"))
    machine.run("systemctl stop tiebeamd; systemctl restart tiebeam-agent")
    assert machine.run(read.format("daemon")) == "8080"
    machine.run("systemctl stop tiebeam-agent")
