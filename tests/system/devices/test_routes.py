"""The names under which clients of other tools ask for loans, uptime and free space."""

import getpass
import ssl

import httpx
import pytest

from lab.cluster import PASSWORD, PATIENCE, own_address
from lab.devices import new_name, register
from lab.sshd import open_sshd

RETURNS = ("return", "return_loan")


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    commands = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": getpass.getuser()}
    cluster = make_module_cluster(settings=commands)
    cluster.user("watcher", "monitor")
    return cluster


@pytest.fixture(scope="module")
def api(cluster):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    with httpx.Client(base_url=f"{cluster.nodes[0].url}/api/v1", **options) as api:
        yield api


@pytest.fixture
def device(cluster):
    name = new_name()
    cluster.output("device_set", devices=name, address=own_address())
    return name


def post(api, task, device, user="admin", **more):
    query = {"task_name": task, "tc_worker_id": device} | more
    return api.post("/jobs", params=query, auth=(user, PASSWORD))


def run_task(cluster, api, task, device, **more):
    response = post(api, task, device, **more)
    assert response.status_code == 201, response.text
    started = response.json()
    assert (started["task_name"], started["tc_worker_id"]) == (task, device)
    cluster.result(started["task_id"]).check()


def hold(cluster, device):
    return cluster.client.config_get(f"devices/{device}").get("held")


@pytest.mark.parametrize(
    ("query", "why"),
    [({}, "on loan"), ({"reason": "bug 1234"}, "bug 1234")],
    ids=["bare", "reason"],
)
def test_loan_holds_the_device(cluster, api, device, query, why):
    run_task(cluster, api, "loan", device, **query)
    assert hold(cluster, device)["why"] == why


@pytest.mark.parametrize("task", RETURNS)
def test_return_releases_the_device(cluster, api, device, task):
    cluster.output("device_hold", devices=device, why="lent by hand")
    assert hold(cluster, device)["why"] == "lent by hand"
    run_task(cluster, api, task, device)
    assert hold(cluster, device) is None


@pytest.mark.parametrize("task", ["loan", *RETURNS])
def test_a_user_without_the_right_gets_403(cluster, api, device, task):
    # A permit for acts covers no hold.
    cluster.output("permit_issue", to="watcher", may=["device_power", "device_run"], devices=device)
    if task in RETURNS:
        cluster.output("device_hold", devices=device, why="lent by hand")
    before = hold(cluster, device)
    response = post(api, task, device, user="watcher")
    assert response.status_code == 403, response.text
    assert hold(cluster, device) == before


@pytest.mark.parametrize("task", ["loan", *RETURNS])
def test_a_program_of_the_site_keeps_its_name(cluster, api, device, tmp_path, task):
    program = {"what": "program", "name": task}
    fields = {"argv": ["/bin/sh", "-c", f": >{tmp_path}/ran"], "acts": True}
    cluster.output("device_define", program | {"as": fields})
    try:
        run_task(cluster, api, task, device)
    finally:
        cluster.output("device_undefine", program)
    assert (tmp_path / "ran").exists()
    assert hold(cluster, device) is None


@pytest.mark.parametrize(
    ("alias", "route", "check"),
    [
        ("/status/cmd/uptime", "/status-uptime", "uptime"),
        ("/status/cmd/df/usr/bin", "/df/usr/bin", "df:/usr/bin"),
    ],
    ids=["uptime", "df"],
)
def test_status_cmd_answers_as_the_route_it_stands_for(cluster, api, tmp_path, alias, route, check):
    with open_sshd(tmp_path) as sshd:
        query = {"h": register(cluster, sshd)}
        (expected,) = api.get(route, params=query).raise_for_status().json()
        (row,) = api.get(alias, params=query).raise_for_status().json()
    # The numbers move between two logins.
    assert isinstance(expected.pop(check), int | float)
    assert isinstance(row.pop(check), int | float)
    assert row == expected


def test_the_checks_are_listed_with_the_sites_programs(cluster, api):
    for name, acts in (("listed", False), ("unlisted", True)):
        fields = {"argv": ["true"], "on": "device", "acts": acts}
        cluster.output("device_define", {"what": "program", "name": name, "as": fields})
    rows = api.get("/checks", auth=("watcher", PASSWORD)).json()
    checks = {row["check"]: row["program"] for row in rows}
    assert (checks["uptime"], checks["listed"]) == (False, True) and "unlisted" not in checks
