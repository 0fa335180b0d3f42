"""The rule holds on every route, also through a follower."""

import json
import os
import pwd
import xmlrpc.client

import pytest
import tiebeam

from lab import buckets
from lab.approvals import (
    REFUSAL,
    Rule,
    assert_refused,
    call_as_root,
    grant,
    new_value,
    plan,
    request,
    settings,
)
from lab.cluster import QUICK_ELECTIONS, lacking, need, wait_for
from lab.fas import Fas, dry_run, named, update
from lab.neighbour import printed_by
from lab.site import open_site
from lab.slapd import group_dn, open_slapd


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(
        tmp_path_factory.mktemp("s"), 2, settings={"rpc.on_follower": "forward"}
    ) as site:
        site.machine("web", targets={"BIOS": "1.0"})
        for version in ("1.0", "2.0"):
            site.image("BIOS", version, name=f"bios-{version}")
        buckets.add_bucket(site.cluster, "models")
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def follower(cluster, rule):
    cluster.output("config_wait", revision=cluster.output("cluster_info")["revision"])
    return next(node for node in cluster.nodes if node is not cluster.master())


@pytest.mark.parametrize("form", ["batch", "xml", "multicall", "rest", "bare rest"])
def test_each_form_of_a_call_needs_an_approval(cluster, rule, follower, form):
    def send(node, kwargs):
        call = ("config_set", kwargs)
        many = [{"methodName": "job_exec", "params": call}]
        path, body = {
            "batch": ("/", json.dumps([request("job_exec", *call)])),
            "xml": ("/", xmlrpc.client.dumps(call, "job_exec")),
            "multicall": ("/", xmlrpc.client.dumps((many,), "system.multicall")),
            "rest": ("/rest", json.dumps(request("config_set") | {"params": kwargs})),
            "bare rest": (
                "/rest",
                json.dumps({"method": "job_exec", "job": "config_set", "params": kwargs}),
            ),
        }[form]
        with buckets.session(cluster) as http:
            return http.post(node.url + path, content=body, auth=buckets.ADMIN).text

    for node in (cluster.master(), follower):
        value = new_value()
        assert REFUSAL in send(node, {"params": value})
        assert "approved_by" in send(
            node, {"params": {}, "plan": rule.approved("config_set", value)}
        )
        assert cluster.client.config_get(value["path"]) == 443


def test_the_routes_of_devices_only_read(cluster, follower):
    query = {"task_name": "ipmi_off", "tc_worker_id": "web"}
    with buckets.session(cluster) as http:
        answer = http.post(f"{follower.url}/api/v1/jobs", params=query, auth=buckets.ADMIN)
        assert answer.status_code == 403 and REFUSAL in answer.text
        assert http.get(f"{follower.url}/api/v1/status/power", auth=buckets.ADMIN).is_success


def test_fas_only_plans_unless_its_job_is_free(site, cluster, rule, follower):
    fas, machines = Fas(cluster, node=follower), named(*site.farm.bmcs)
    fas.start(dry_run(machines))
    assert REFUSAL in fas.refusal("POST", "/actions", 403, json=update(machines))
    assert REFUSAL in fas.refusal("POST", "/snapshots", 403, json={"name": "then"})
    rule.run("general_settings", settings(free_jobs=["firmware_snapshot_create"]))
    fas.call("POST", "/snapshots", 201, json={"name": "then"})
    wait_for("the snapshot", lambda: fas.get("/snapshots/then")["ready"])
    assert REFUSAL in fas.refusal("DELETE", "/snapshots/then", 403)
    query = {"confirm": "yes", "overrideDryrun": "true"}
    assert REFUSAL in fas.refusal("POST", "/snapshots/then/restore", 403, params=query)


def test_a_firmware_plan_needs_an_approved_request(site, cluster, rule, admin):
    [bmc], wanted = site.farm.bmcs, {"devices": "web", "to": "bios-2.0"}
    firmware_plan = admin.exec("firmware_update", wanted).job_id
    assert_refused(admin, "firmware_update", wanted | {"unseen": True})
    with pytest.raises(tiebeam.Declined, match="firmware plan"):
        grant(rule.lea, plan(admin, "firmware_update", wanted | {"unseen": True}))
    assert_refused(admin, "firmware_update", plan=firmware_plan)
    hint = assert_refused(admin, "firmware_update", {"plan": firmware_plan})
    assert f"tiebeam plan firmware_update plan: {firmware_plan}" in hint
    planned = plan(admin, "firmware_update", {"plan": firmware_plan})
    shown = cluster.cli("approve", planned, "--yes", user="lea").stderr
    assert "web" in shown and "2.0" in shown and not bmc.writes
    cluster.cli("apply", planned)
    assert len(bmc.writes) == 1
    assert_refused(admin, "firmware_update", {"plan": firmware_plan})


@pytest.mark.parametrize("login", [buckets.ADMIN, buckets.WRITER], ids=["user", "bucket"])
def test_an_upload_works_only_while_it_is_free(cluster, rule, follower, login):
    def send(method, **options):
        return buckets.request(cluster, follower, method, "models/a", login, **options)

    rule.run("general_settings", settings(free_jobs=None))
    assert send("PUT", content=b"one").is_success
    rule.run("general_settings", settings(free_jobs=[]))
    for answer in (send("PUT", content=b"two"), send("DELETE")):
        assert answer.status_code == 403 and REFUSAL in answer.text
    assert send("GET").content == b"one"
    hint = assert_refused(cluster.client, "file_put", {"path": "models/a", "content": "two"})
    assert "approvals.free_jobs" in hint


def test_root_on_a_followers_socket_needs_no_approval(follower):
    answer = call_as_root(follower, "job_exec", "config_set", {"params": new_value()})
    assert answer["result"]["result_name"] == "OK"


def test_another_user_on_a_followers_socket_needs_one(cluster, rule, follower):
    if os.geteuid():
        lacking("root, who calls as another user")
    uid = pwd.getpwnam("nobody").pw_uid
    created = rule.run("user_create", username="nobody", userid=uid, group="root")
    cluster.output("config_wait", revision=created.revision)
    follower.data.chmod(0o710)
    call = json.dumps(request("job_exec", "config_set", {"params": new_value()}))
    argv = [need("curl"), "-sS", "--noproxy", "*", "--unix-socket", follower.socket.name]
    login = {"user": uid, "group": follower.socket.stat().st_gid, "cwd": follower.data}
    assert REFUSAL in printed_by(*argv, "-d", call, "http://localhost/", **login)


@pytest.mark.long
def test_an_approval_outlives_the_master_and_a_restart(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    rule, admin = Rule(cluster).turn_on(), cluster.client
    first, second = (rule.approved("config_set", new_value()) for _ in range(2))
    waiting = plan(admin, "config_set", new_value())
    cluster.master().kill9()
    assert admin.exec("config_set", plan=first).plan["approved_by"] == "lea"
    assert_refused(admin, "config_set", plan=waiting)
    grant(rule.lea, waiting)
    for node in cluster.nodes:
        node.stop()
    for node in cluster.nodes:
        node.start(wait=False)
    for planned in (second, waiting):
        assert admin.exec("config_set", plan=planned).plan["approved_by"] == "lea"


@pytest.mark.long
def test_a_directory_supplies_approvers(cluster, rule, admin, tmp_path):
    with open_slapd(tmp_path) as slapd:
        groups = {group: [group_dn("staff")] for group in ("leads", "auditor")}
        rule.run("user_ldap_set", slapd.settings(groups=groups))
        name, planned = slapd.person("staff"), plan(admin, "config_set", new_value())
        grant(cluster.connect(name, slapd.password), planned)
        assert admin.exec("config_set", plan=planned).plan["approved_by"] == name
