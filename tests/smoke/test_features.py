"""Each feature once, without root, on the cluster of one `tiebeamd dev --demo --exec pytest`."""

import contextlib
import os
import re
import shutil
import socket
import ssl
import tempfile
from http.client import HTTPSConnection
from urllib.parse import urljoin

import pytest
from lab.folders import CHECKOUT
from lab.pages import DEADLINE_S, Terminal, steps

# The page on databases kills a primary, which the other pages must not see.
PAGES = ["files", "adding-a-job", "services", "change-control", "feeds", "devices", "firmware"]
PAGES += ["environments", "databases"]


@pytest.fixture(scope="module")
def demo():
    with tempfile.TemporaryDirectory() as folder:
        variables = {key: value for key, value in os.environ.items() if key.startswith("TIEBEAM_")}
        variables |= {"PATH": os.environ["PATH"], "HOME": folder, "TERM": "dumb", "TZ": "UTC"}
        yield Terminal(folder, variables)


def not_run(what):
    assert os.environ.get("TIEBEAM_TESTS") != "all", f"cannot run: {what}"
    pytest.skip(what)


def may_ping():
    for kind in (socket.SOCK_DGRAM, socket.SOCK_RAW):
        with contextlib.suppress(OSError), socket.socket(socket.AF_INET, kind, socket.IPPROTO_ICMP):
            return True
    return False


def needs_ping(step):
    return " ECHO " in step.output


def printed(demo, command):
    status, output = demo.run(command)
    assert status == 0, output
    return output


def test_devices_answer_a_ping(demo):
    if not may_ping():
        not_run("ping: the sysctl net.ipv4.ping_group_range excludes this user")
    demo.follow([step for step in steps("devices") if needs_ping(step)])


@pytest.mark.parametrize("page", PAGES)
def test_a_page_shows_what_the_demo_prints(demo, page):
    if page == "databases" and "TIEBEAM_DATABASE" not in os.environ:
        not_run("databases: PostgreSQL is not installed")
    if page == "feeds" and not shutil.which("curl"):
        not_run("feeds: curl is not installed")
    demo.follow([step for step in steps(page) if page != "devices" or not needs_ping(step)])


def test_a_template_renders_a_new_value(demo):
    printed(demo, "tiebeam config set app/motd 'Closed on Friday'")
    demo.follow([step for step in steps("tutorial") if "motd-n13" in step.command])


def test_a_bundle_verifies_until_it_is_edited(demo):
    printed(demo, "tiebeam history export --bundle > case.jsonl")
    printed(demo, "tiebeam verify case.jsonl")
    printed(demo, "sed -i s/config_set/config_get/ case.jsonl")
    status, output = demo.run("tiebeam verify case.jsonl")
    assert status == 1 and "was edited" in output, output


def test_the_console_serves_its_first_page_and_its_script():
    tls = ssl.create_default_context(cafile=os.environ["TIEBEAM_CA"])
    address = os.environ["TIEBEAM_URL"].removeprefix("https://")
    with contextlib.closing(HTTPSConnection(address, context=tls, timeout=DEADLINE_S)) as node:
        node.request("GET", "/console/")
        (script,) = re.findall(r'src="([^"]*main\.js)"', node.getresponse().read().decode())
        node.request("GET", urljoin("/console/", script))
        assert node.getresponse().read() == (CHECKOUT / "daemon/front/console/main.js").read_bytes()
