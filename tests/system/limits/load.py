"""Puts load on a node, and reads from /proc what it costs the daemon."""

import base64
import hashlib
import json
import os
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import httpx

from lab.cluster import PATIENCE, own_address, wait_for

BATCH = 100
CONNECTIONS = 4


class Rpc:
    """JSON-RPC to the first node. The Python client has no batches, and repeats on `too_busy`."""

    def __init__(self, cluster, client=None):
        token = (client or cluster.client).login().token
        self.url = cluster.nodes[0].url
        self.options = {
            "headers": {"Authorization": f"Bearer {token}"},
            "verify": ssl.create_default_context(cafile=cluster.ca_file),
            "timeout": PATIENCE,
            "trust_env": False,
        }

    def connect(self):
        return httpx.Client(**self.options)

    def call(self, method, *params):
        """The whole reply, with `result` or `error`."""
        with self.connect() as connection:
            return connection.post(self.url, json=_request(0, method, params)).json()

    def batch(self, method, params_of_each, connection):
        requests = [_request(at, method, params) for at, params in enumerate(params_of_each)]
        return sorted(connection.post(self.url, json=requests).json(), key=lambda one: one["id"])

    def exec(self, job, params, **options):
        return self.call("job_exec", job, {"params": params} | options)

    def start(self, job, params, **options):
        return self.call("job_start", job, {"params": params} | options)

    def exec_many(self, job, numbers, params_of):
        """Runs a job that must end well for each of `numbers`, as fast as the node takes them."""

        def send(lane):
            with self.connect() as connection:
                for at in range(lane * BATCH, len(numbers), CONNECTIONS * BATCH):
                    some = [(job, {"params": params_of(n)}) for n in numbers[at : at + BATCH]]
                    for reply in self.batch("job_exec", some, connection):
                        assert reply.get("result", {}).get("result_name") == "OK", reply

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(send, range(CONNECTIONS)))


def _request(number, method, params):
    return {"jsonrpc": "2.0", "id": number, "method": method, "params": params}


def make_changes(cluster, numbers):
    """One `config_set` for each number. Jobs that run at once share no path, so no lock."""

    def change(number):
        return {"path": f"app/counters/c{number % (CONNECTIONS * BATCH)}", "value": number}

    Rpc(cluster).exec_many("config_set", numbers, change)


def add_pinned_devices(cluster, count):
    """Registers d00001, … with 500 bytes each, as `device_trust` leaves them. Nothing asks them."""
    host = own_address()

    def entry(number):
        digest = hashlib.sha256(b"%d" % number)
        key = base64.b64encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x20" + digest.digest()).decode()
        return {
            "address": f"{host}:{10_000 + number}",
            "bmc": {"address": f"{host}:{30_000 + number}"},
            "groups": ["compute"],
            "labels": {"rack": f"r{number // 40:03}"},
            "pins": {
                "bmc": f"sha256:{digest.hexdigest()}",
                "ssh": f"ssh-ed25519 {key}",
                "system": "/redfish/v1/Systems/System.Embedded.1",
            },
            "is": {
                "maker": "Example Inc.",
                "model": "Server R750",
                "serial": f"S{number:09}",
                "uuid": f"00000000-0000-4000-8000-{number:012}",
            },
        }

    for at in range(0, count, 1600):
        some = {f"d{n:05}": entry(n) for n in range(at + 1, min(at + 1600, count) + 1)}
        cluster.output("device_import", format="yaml", text=json.dumps(some))


def now():
    return datetime.now(UTC).isoformat().replace("+00:00", "Z")


def cpu_s(node):
    """User and system time of the daemon since its start."""
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mb(node):
    """The daemon's peak resident memory since its start or `reset_peak`."""
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024 / 1e6


def reset_peak(node):
    """Lowers the peak to the present resident memory, and returns that."""
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    return peak_mb(node)


def wait_idle(node, limit=600):
    """A node archives and indexes after it has answered, which the next call would pay for."""

    def is_idle():
        before = cpu_s(node)
        time.sleep(1)
        return cpu_s(node) - before < 0.035

    wait_for(f"{node.name} is idle", is_idle, limit, pause=0)
