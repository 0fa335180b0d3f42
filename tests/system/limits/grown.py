"""The grown cluster of the benchmarks: 300 services, and 100 running jobs."""

import getpass

from lab.cluster import wait_for
from lab.records import wait_for_record

SERVICES = 300
JOBS = 100
SCHEMA = {"properties": {"password": {"secret": True}}}
SETTINGS = {"exec.enabled": True, "exec.allow": "/bin/sleep", "exec.users": getpass.getuser()}
SLEEP = {"argv": ["/bin/sleep", "3000"], "user": getpass.getuser(), "timeout_s": 3000}


def add_services(cluster, count=SERVICES):
    """Each has 100 values in 5 KB, a schema, a secret, and permits for its servers and its team."""
    for number in range(count):
        name, path = f"s{number}", f"app/s{number}"
        cluster.output("group_create", groupname=name, groupid=20_000 + number)
        account = {"userid": 20_000 + number, "group": "exausers", "login_enabled": True}
        cluster.output("user_create", account, username=name)
        cluster.output("config_schema_set", path=path, schema=SCHEMA)
        values = {f"item{key:02}": f"{number * key:040}" for key in range(99)}
        cluster.client.config_set(path, values | {"password": f"password of {name}"})
        for holder, job in ((name, "config_get"), (f"group:{name}", "config_set")):
            cluster.output("permit_issue", to=holder, may=[job], paths=[path])


def start_jobs(cluster, count=JOBS):
    """Starts commands that only sleep, each at another revision, and returns their jobs."""
    jobs = []
    for number in range(count):
        node = cluster.nodes[number % len(cluster.nodes)]
        jobs.append(cluster.start("command_run", SLEEP, nodes=[node.id]))
        wait_for("the job runs", lambda: cluster.client.info(jobs[-1])["stage"] == "executed")
        change = cluster.client.config_set("app/s0/item00", number)
    wait_for_record(cluster, change.job_id)
    assert_running(cluster, jobs)
    return jobs


def assert_running(cluster, jobs):
    assert {cluster.client.info(job)["stage"] for job in jobs} == {"executed"}


def grow(cluster):
    add_services(cluster)
    start_jobs(cluster)


def take_snapshot(cluster, node):
    """Changes one value until the node has a snapshot of its present State. Returns that file."""

    def newest():
        return max((node.data / "snapshots").glob("snap-" + "[0-9]" * 20))

    facts = cluster.client.exec("node_info", {"nid": node.id}, volatile=True).output
    applied, rounds = facts["applied_index"], iter(range(10**6))

    def is_taken():
        cluster.client.config_set("app/ballast", f"{next(rounds):060000}")
        return int(newest().name.removeprefix("snap-")) >= applied

    wait_for("a snapshot", is_taken, pause=0.02)
    return newest()
