"""An agent on each machine, as server and client, with a synced raft log. No TLS, ACLs or cgroups.
Plain HTTP dispatches a `sysbatch` job of `raw_exec`, which the scheduler must also place. Agents
report about once a second. A client in a loop waits that whole second, and a lone job less."""

import functools
import http.client
import json
import pwd
import shutil

from jobs_beside_peers.machines import PROGRAM
from lab.cluster import PATIENCE, need, own_address, wait_for
from lab.neighbour import prepared

PORT = 4646
# Each of these would call a cloud's metadata address, or another service.
FINGERPRINTS_OFF = "env_aws,env_azure,env_digitalocean,env_gce,consul,vault"
TASK = {
    "Name": "run",
    "Driver": "raw_exec",
    "Config": {"command": PROGRAM},
    # So little that no job waits for room.
    "Resources": {"CPU": 1, "MemoryMB": 10},
}
GROUP = {"Name": "all", "Tasks": [TASK], "RestartPolicy": {"Attempts": 0, "Mode": "fail"}}
JOB = {"ID": "bench", "Type": "sysbatch", "ParameterizedJob": {}, "TaskGroups": [GROUP]}


def _call(line, target, body=None):
    """The answer, and the index after which a blocking query goes on."""
    line.request("GET" if body is None else "POST", f"/v1/{target}", body)
    reply = line.getresponse()
    text = reply.read()
    assert reply.status == 200, text
    return json.loads(text), reply.headers["X-Nomad-Index"]


def start(machines):
    hosts, user = [own_address() for _ in machines.names], pwd.getpwnam("nobody")
    # As root, an agent would leave cgroups behind. Another user may not reach the target folder.
    program = shutil.copy(prepared("nomad") / "env/bin/nomad", machines.folder)
    argv = [need("setpriv"), f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    argv += [program, "agent", f"-bootstrap-expect={len(hosts)}", "-server", "-client"]
    argv += ["-network-interface=lo", f"-retry-join={hosts[0]}", "-retry-interval=1s"]
    options = {"fingerprint.denylist": FINGERPRINTS_OFF, "driver.allowlist": "raw_exec"}
    for name, host in zip(machines.names, hosts, strict=True):
        settings = {
            "advertise": dict.fromkeys(["http", "rpc", "serf"], host),
            "client": {"options": options},
            "consul": dict.fromkeys(
                ["auto_advertise", "client_auto_join", "server_auto_join"], False
            ),
            "disable_update_check": True,
            "plugin": {"raw_exec": {"config": {"enabled": True}}},
        }
        file = machines.write(f"{name}/nomad.json", settings)
        shutil.chown(file.parent, user.pw_uid)
        own = [f"-node={name}", f"-bind={host}", f"-config={file}", f"-data-dir={file.parent}/data"]
        machines.serve(name, argv + own, (host, PORT))
    line = http.client.HTTPConnection(hosts[0], PORT, timeout=PATIENCE)
    machines.stack.callback(line.close)

    def are_ready():
        nodes, _ = _call(line, "nodes?stale")
        return [it["Status"] for it in nodes] == len(hosts) * ["ready"]

    wait_for("Nomad's clients", are_ready)
    _call(line, "jobs", json.dumps({"Job": JOB}))
    leader, _ = _call(line, "status/leader")
    return functools.partial(connect, leader.partition(":")[0], len(hosts))


def connect(host, size):
    line = http.client.HTTPConnection(host, PORT, timeout=PATIENCE)

    def run_job():
        job, index = _call(line, "job/bench/dispatch", "{}")

        def is_complete():
            nonlocal index
            target = f"job/{job['DispatchedJobID']}/allocations?index={index}&wait=10s"
            allocations, index = _call(line, target)
            states = [it["ClientStatus"] for it in allocations]
            assert set(states) <= {"pending", "running", "complete"}, allocations
            return states == size * ["complete"]

        wait_for("the job's end", is_complete, pause=0)

    return run_job
