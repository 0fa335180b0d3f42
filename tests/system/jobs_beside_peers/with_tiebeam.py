"""A node on each machine. A majority syncs the job's record. TLS and a token.
The Python client calls `command_run` at the master."""

import functools

import tiebeam

from jobs_beside_peers.machines import PROGRAM
from lab.cluster import PATIENCE, Cluster


def start(machines):
    settings = {"exec.enabled": True, "exec.allow": PROGRAM}
    cluster = Cluster(machines.folder, len(machines.names), settings)
    for node in cluster.nodes:
        node.launcher = machines.launcher
    machines.stack.enter_context(cluster)
    machines.pids += [node.process.pid for node in cluster.nodes]
    token = cluster.output("token_create", username="admin", name="jobs")["token"]
    options = {"ca": cluster.ca_file, "token": token}
    return functools.partial(connect, cluster.master().url, options, len(cluster.nodes))


def connect(url, options, size):
    client = tiebeam.Client([url], **options)

    def run_job():
        nodes = client.exec("command_run", {"argv": [PROGRAM]}, timeout=PATIENCE).output
        assert [it["status"] for it in nodes.values()] == size * [0], nodes

    return run_job
