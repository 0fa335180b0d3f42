"""One DNS name has the addresses of all nodes, and the first of them knows no master."""

import subprocess
import sys
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import PATIENCE, PORT, QUICK_ELECTIONS, need, program
from network.clients import Clients, beside, new_path, outcomes

NAME = "tiebeam.test"
READ = "import sys, tiebeam; print(tiebeam.Client.from_environment().config_get(sys.argv[1]))"
READ_ASYNC = """import asyncio, sys, tiebeam
async def main():
    async with tiebeam.AsyncClient.from_environment() as client:
        print(await client.config_get(sys.argv[1]))
asyncio.run(main())"""


@pytest.fixture(scope="module")
def settings():
    return QUICK_ELECTIONS | {"rpc.hosts": NAME}


def run_with_name(clients, *argv):
    """All that a program prints. Only its own mount namespace has the name."""
    script = f'{need("mount")} --bind hosts /etc/hosts && exec "$@"'
    private = [need("unshare"), "--mount", "--propagation", "private", "/bin/sh", "-c", script, "-"]
    variables = clients.environment() | {"PYTHONPATH": str(Path(tiebeam.__file__).parents[1])}
    variables |= {"PYTHONDONTWRITEBYTECODE": "1", "RESOLV_MULTI": "on"}
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": PATIENCE}
    ended = subprocess.run([*private, *argv], cwd=clients.folder, env=variables, **options)
    return ended.stdout.decode().strip()


@pytest.mark.parametrize("fault", ["cut_off", "removed"])
def test_new_clients_try_the_next_address(cluster, tmp_path, fault):
    first, second, _ = cluster.nodes
    (tmp_path / "hosts").write_text("".join(f"{node.host} {NAME}\n" for node in cluster.nodes))
    clients = Clients(cluster, tmp_path, [f"https://{NAME}:{PORT}"], cluster.folder / "site-ca.pem")
    rows = run_with_name(clients, need("getent"), "ahostsv4", NAME).splitlines()
    assert [row.split()[0] for row in rows if "STREAM" in row] == [n.host for n in cluster.nodes]
    cluster.make_master(second)
    cluster.install_certificate(cluster.nodes, NAME)
    path = new_path()
    cluster.client.config_set(path, "blue")
    if fault == "cut_off":
        cluster.network.isolate(first)
    else:
        cluster.is_spoilt = True
        cluster.output("node_remove", nid=first.id)
    first.wait_no_master()
    programs = {
        "Python": [sys.executable, "-c", READ, path],
        "asyncio": [sys.executable, "-c", READ_ASYNC, path],
        "tiebeam": [program("tiebeam"), "config", "get", path],
    }
    calls = {name: beside(run_with_name, clients, *argv) for name, argv in programs.items()}
    assert outcomes(calls) == dict.fromkeys(programs, "blue")
