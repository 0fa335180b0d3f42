"""The demo, and the pages of the manual that show its output."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import sys

import pytest

from lab.cluster import program, wait_for
from lab.demo import SETTINGS, open_demo
from lab.folders import CHECKOUT
from lab.neighbour import printed_by, serving
from lab.pages import steps

# Each of these pages needs a fresh demo. `tests/smoke` runs the other pages on a shared one.
PAGES = ["tutorial", "configuration", "command-line", "acts", "running-databases"]
LONG = ["command-line", "acts"]


@pytest.mark.parametrize(
    "page", [pytest.param(page, marks=[pytest.mark.long] * (page in LONG)) for page in PAGES]
)
def test_a_page_shows_what_the_demo_prints(tmp_path, page):
    with open_demo(tmp_path) as demo:
        assert "there is no database" not in demo.banner, demo.banner
        demo.name_first_node()
        demo.follow(steps(page))


def test_the_history_page_and_the_script_of_the_readme(tmp_path):
    script = re.search(r"```python\n(.*?)```", (CHECKOUT / "README.md").read_text(), re.S)[1]
    (tmp_path / "script.py").write_text(script)
    with open_demo(tmp_path) as demo:
        demo.follow(steps("forensics"))
        demo.environment["PYTHONPATH"] = str(CHECKOUT / "client/python/src")
        status, output = demo.run(f"{sys.executable} script.py")
        assert status == 0 and output.endswith("\n8443\n"), output
        stages = {"submitted", "scheduled", "executed", "finished", "committed"}
        assert set(re.findall("'([a-z]+)'", output)) == stages
        assert "\nmaster: 12\n" in demo.run("tiebeam cluster info | cat")[1]


@pytest.mark.long
def test_the_script_of_the_tutorial_uses_a_stored_login(make_cluster, tmp_path):
    cluster = make_cluster()
    page = (CHECKOUT / "daemon/docs/tutorial.md").read_text()
    script = re.search(r"```python\n(.*?)```", page, re.S)[1]
    environment = {"HOME": str(tmp_path), "PYTHONPATH": str(CHECKOUT / "client/python/src")}
    login = [program("tiebeam"), "login", "admin", "--password-file", cluster.password_file]
    printed_by(*login, "--url", cluster.nodes[0].url, "--ca", cluster.ca_file, env=environment)
    assert printed_by(sys.executable, "-c", script, env=environment).strip() == "hello"


@pytest.mark.long
def test_a_node_that_is_started_by_the_printed_command_runs_commands(tmp_path):
    with open_demo(tmp_path) as demo:
        pid, url = re.search(r"node 13: https://(\S+) .*pid (\d+)", demo.banner).group(2, 1)
        os.kill(int(pid), signal.SIGKILL)

        def printed():
            return re.search(r"start it again by: (.*)\n", (tmp_path / "dev.log").read_text())

        argv = ["env", *shlex.split(wait_for("the command", printed)[1])]
        host, port = url.split(":")
        environment = demo.environment | SETTINGS
        with serving(argv, tmp_path / "n13.log", (host, int(port)), env=environment):
            assert demo.run("tiebeam node wait ready --nids 13")[0] == 0
            status, output = demo.run("tiebeam command run --argv '[/usr/bin/uptime]' --nodes 13")
            assert status == 0, output


def devices(demo):
    status, output = demo.run("tiebeam devices -j | cat")
    assert status == 0, output
    return {row["device"]: row for row in json.loads(output)}


def accepts(address):
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.mark.long
def test_an_installed_demo_keeps_its_machines_across_a_restart_and_stops_them(tmp_path):
    for name in ("tiebeamd", "tiebeam"):
        shutil.copy(program(name), tmp_path)
    options = ["--nodes", "1", "--data", tmp_path / "data"]
    with open_demo(tmp_path, *options, executable=tmp_path / "tiebeamd") as demo:
        assert "12 simulated machines" in demo.banner and "/console/" in demo.banner
        states = {name: row["state"] for name, row in devices(demo).items()}
        assert states == dict.fromkeys(states, "up") | {"node-04": "off"} and len(states) == 12
        assert demo.run("tiebeam exec device_power devices: web-01 to: off")[0] == 0
        bmc = demo.run("tiebeam config get devices/web-01/bmc/address")[1].strip()
        assert accepts(bmc)
    assert not accepts(bmc)
    with open_demo(tmp_path, *options) as demo:
        off = [name for name, row in devices(demo).items() if row["state"] != "up"]
        assert sorted(off) == ["node-04", "web-01"]
        # A machine with only a BMC is never `up`, and its row says why.
        assert demo.run("tiebeam exec device_set devices: db-01 checks: '[health]'")[0] == 0
        assert (
            demo.run("tiebeam exec device_define what: profile name: default as: '{checks: []}'")[0]
            == 0
        )
        row = devices(demo)["db-01"]
        if row["echo"] == "ok":
            assert row["state"] == "partly"
            assert row["why"].endswith("state: no ssh and no port check is configured")


@pytest.mark.long
def test_without_python_the_demo_says_so_and_starts_without_machines(tmp_path):
    with open_demo(tmp_path, "--nodes", "1", variables={"PATH": str(tmp_path)}) as demo:
        assert "no simulated machines, because python3" in demo.banner
        assert devices(demo) == {}
        assert demo.run("tiebeam config get app/web/port") == (0, "8080\n")
