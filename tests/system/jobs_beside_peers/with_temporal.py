"""A Python worker on each machine, and the development server, which syncs one SQLite file.
No TLS or login. A workflow has an activity for each machine. Production has a database server, so
this says little about its rates."""

import asyncio
import functools
import itertools
import uuid
from pathlib import Path

from jobs_beside_peers.machines import PROGRAM, use_packages_of
from lab.cluster import PATIENCE, wait_for
from lab.neighbour import prepared

HOST, PORT = "127.0.0.1", 7233
ADDRESS = f"{HOST}:{PORT}"

_turns = itertools.count()


def start(machines):
    tool = prepared("temporal")
    argv = [tool / "env/bin/temporal", "server", "start-dev", "--headless", f"--ip={HOST}"]
    argv += [f"--port={PORT}", "--db-filename=temporal.db"]
    argv += ["--dynamic-config-value=frontend.enableServerVersionCheck=false"]
    log = machines.serve("server", argv, (HOST, PORT))
    wait_for("Temporal has started", lambda: "Temporal Server:" in log.read_text())
    worker = [tool / "venv/bin/python", "-B", Path(__file__).with_name("temporal_worker.py")]
    for name in machines.names:
        machines.serve(name, [*worker, ADDRESS, name], (HOST, PORT))
    return functools.partial(connect, machines.names)


def connect(names):
    use_packages_of("temporal")
    from temporalio.client import Client

    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(Client.connect(ADDRESS))
    # The workers share the workflows.
    options = {"args": [PROGRAM, names], "task_queue": names[next(_turns) % len(names)]}

    def run_job():
        job = client.execute_workflow("Everywhere", id=str(uuid.uuid4()), **options)
        statuses = loop.run_until_complete(asyncio.wait_for(job, PATIENCE))
        assert statuses == dict.fromkeys(names, 0), statuses

    return run_job
