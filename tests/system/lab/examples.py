"""Runs the three examples that each client has."""

import contextlib
import re
import subprocess

from .cluster import PATIENCE, wait_for
from .neighbour import printed_by
from .records import wait_for_record

SETTINGS = "app/example/service"


@contextlib.contextmanager
def _running(argv, log, options):
    with log.open("w") as file, subprocess.Popen(argv, stdout=file, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def run_examples(cluster, command, **variables):
    """Kills the master of a new cluster under them. `command(name)` gives an example's argv."""
    master = cluster.master()
    options = {"cwd": cluster.folder, "env": cluster.cli_environment() | variables}
    followed, counted = cluster.folder / "followed", cluster.folder / "counted"

    def set_port(port):
        cluster.client.config_set(SETTINGS, {"port": port})
        wait_for(f"port {port}", lambda: f"port {port}\n" in followed.read_text())

    with _running(command("follow_values"), followed, options) as service:
        set_port(80)
        cluster.client.config_set(SETTINGS, "no map")
        with _running(command("survive_failover"), counted, options) as counter:
            wait_for("the first change", counted.read_text)
            master.kill9()
            assert counter.wait(PATIENCE) == 0
        set_port(81)
        last = cluster.client.config_set(SETTINGS, {"stop": True}, reason="enough").job_id
        assert service.wait(PATIENCE) == 0

    assert counted.read_text().endswith("the counter is 20\n")
    jobs = re.findall(r"by job (\S+)", counted.read_text())
    assert len(set(jobs)) == 20
    for job in [*jobs, last]:
        wait_for_record(cluster, job)
    *newest, total = printed_by(*command("search_history"), **options).splitlines()
    assert len(newest) == 5
    assert re.fullmatch(rf"{last} \S+ admin enough", newest[0])
    assert total == "24 ok", "each change made one job"
