"""The blocking Python client works in programs that cannot give it a thread."""

import os
import subprocess
import sys

import pytest

from lab.cluster import PASSWORD, PATIENCE
from lab.folders import CHECKOUT

CLIENT = """
import os, tiebeam
def connect():
    urls, ca, password = (os.environ[name] for name in ("URLS", "CA", "PASSWORD"))
    return tiebeam.Client(urls.split(), ca=ca, user="admin", password=password)
"""
IN_DEL = f"""{CLIENT}
class Worker:
    def __init__(self):
        self.client = connect()
        self.client.config_set("app/worker", "up")
    def __del__(self):
        self.client.config_set("app/worker", "down")
worker = Worker()
"""
AT_EXIT = f"""{CLIENT}
import atexit
atexit.register(connect().config_set, "app/worker", "at exit")
"""
GEVENT = f"""
import gevent.monkey
gevent.monkey.patch_all(thread=False)
{CLIENT}
client = connect()
def work(number):
    for step in range(3):
        client.config_set(f"app/greenlets/{{number}}", step)
gevent.joinall([gevent.spawn(work, number) for number in range(4)], raise_error=True)
"""
LOOK_UP_IN_DEL = """
from tiebeam._names import look_up
class Worker:
    def __del__(self, look_up=look_up):
        print(type(look_up("localhost")).__name__)
look_up("localhost")
worker = Worker()
"""


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(2)


def run(cluster, source):
    variables = {
        "URLS": " ".join(node.url for node in cluster.nodes),
        "CA": str(cluster.ca_file),
        "PASSWORD": PASSWORD,
        "PYTHONPATH": str(CHECKOUT / "client/python/src"),
    }
    command = [sys.executable, "-B", "-c", source]
    options = {"stdout": subprocess.PIPE, "text": True, "timeout": PATIENCE, "check": True}
    return subprocess.run(command, env=os.environ | variables, **options).stdout


def test_a_program_with_a_call_in_a_destructor_ends(cluster):
    run(cluster, IN_DEL)
    # Python promises a destructor no modules at its exit, so the last call may fail.
    assert cluster.client.config_get("app/worker") in ("up", "down")


def test_a_destructor_can_look_up_a_name(cluster):
    assert run(cluster, LOOK_UP_IN_DEL) == "list\n"


def test_a_call_at_exit_arrives(cluster):
    run(cluster, AT_EXIT)
    assert cluster.client.config_get("app/worker") == "at exit"


def test_greenlets_share_a_client(cluster):
    run(cluster, GEVENT)
    assert cluster.client.config_get("app/greenlets") == {str(number): 2 for number in range(4)}
