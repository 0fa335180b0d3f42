"""A minion on each machine, and one master, which syncs each result to its only job cache.
Encrypted ZeroMQ. `LocalClient` calls `cmd.run` without a shell. It polls for results, which takes
CPU time from the minions."""

import functools

from jobs_beside_peers.machines import PROGRAM, use_packages_of
from lab.cluster import PATIENCE, wait_for
from lab.neighbour import prepared

HOST = "127.0.0.1"
RETURN_PORT = 4506
STAY_LOCAL = {
    "enable_fqdns_grains": False,
    "metadata_server_grains": False,
    "metrics": {"enabled": False},
    "tracing": {"enabled": False},
}


def _serve(machines, name, role, **settings):
    root = machines.folder / name
    file = machines.write(f"{name}/{role}", STAY_LOCAL | settings | {"id": name, "root_dir": root})
    program = prepared("salt") / f"venv/bin/salt-{role}"
    machines.serve(name, [program, f"--config-dir={root}"], (HOST, RETURN_PORT))
    return file


def start(machines):
    file = _serve(machines, "master", "master", interface=HOST, auto_accept=True)
    for name in machines.names:
        _serve(machines, name, "minion", master=HOST, acceptance_wait_time=1)
    return functools.partial(connect, file, machines.names)


@functools.cache
def _wait_for_minions(file, size):
    from salt.client import LocalClient

    keys = file.parent / "etc/salt/pki/master/minions"
    wait_for("the minions' keys", lambda: len(list(keys.glob("*"))) == size)
    with LocalClient(str(file)) as client:
        # A minion misses what is published before it has subscribed.
        ping = functools.partial(client.cmd, "*", "test.ping", timeout=1)
        wait_for("the minions", lambda: list(ping().values()) == size * [True])


def connect(file, names):
    use_packages_of("salt")
    from salt.client import LocalClient

    _wait_for_minions(file, len(names))
    client = LocalClient(str(file))
    options = {"kwarg": {"python_shell": False}, "full_return": True, "timeout": PATIENCE}

    def run_job():
        minions = client.cmd("*", "cmd.run", [PROGRAM], **options)
        assert all(minions[name] and minions[name]["retcode"] == 0 for name in names), minions

    return run_job
