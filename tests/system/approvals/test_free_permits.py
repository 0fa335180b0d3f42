"""An administrator holds a permit with `free: true`, and tries to do more than it covers."""

import json

import pytest
import tiebeam

from lab import plugins
from lab.approvals import (
    Rule,
    assert_refused,
    grant,
    in_hours,
    new_value,
    plan,
    plan_in,
    reject,
    shell_of,
    state_of,
)
from lab.cluster import own_address, wait_for
from lab.runbook import HOSTS, open_web
from lab.site import open_site

ON_VALUES = {"to": "admin", "may": ["config_set"], "paths": ["app/prod"], "free": True}
ON_WEB = {"to": "admin", "may": ["device_run/drain"], "devices": "group:web", "free": True}


def program(name, *argv):
    return {"what": "program", "name": name, "as": {"on": "member", "acts": True, "argv": argv}}


def drain(devices, **more):
    return {"devices": devices, "program": "drain"} | more


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with plugins.open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        for name in "web1", "web2", "db1":
            cluster.output("device_set", devices=name, address=own_address(), groups=[name[:-1]])
        for name in "drain", "wipe":
            cluster.output("device_define", program(name, "/bin/true"))
        hold = "while [ -e hold ]; do sleep 0.1; done"
        script = f"cd {cluster.exchange} || exit; echo $0 >>begun; {hold}"
        cluster.output("device_define", program("slow", "/bin/sh", "-c", script, "{name}"))
        yield cluster


@pytest.fixture(autouse=True)
def _revoke_permits(admin):
    yield
    for row in admin.exec("permit_list").output:
        admin.exec("permit_revoke", {"permit": row["permit"]})


def test_the_approver_is_told_what_a_permit_exempts(cluster, admin):
    on_values = "config_set at and below app/prod without any approval, until it is revoked"
    for job, params, words in [
        ("permit_issue", ON_VALUES, on_values),
        ("cluster_apply", {"definition": {"permits": [ON_VALUES]}}, on_values),
        ("permit_issue", ON_WEB | {"may": ["device_run"]}, "device_run with every program on"),
    ]:
        shown = cluster.cli("approve", plan(admin, job, params), "--yes", user="lea").stderr
        assert f"lets admin run {words}" in shown


def test_a_definition_keeps_free_and_cannot_add_it_alone(cluster, rule, admin):
    rule.run("permit_issue", ON_VALUES, free=False)
    assert_refused(admin, "cluster_apply", {"definition": {"permits": [ON_VALUES]}})
    rule.run("cluster_apply", definition={"permits": [ON_VALUES]})
    admin.exec("config_set", new_value())
    assert '"free": true' in json.dumps(cluster.output("cluster_export"))


def test_the_reach_in_a_diff_is_no_part_of_the_configuration(cluster, rule, admin):
    before = admin.config_set("app/test/a", 1).revision
    definition = {"permits": [ON_WEB], "values": {"app/test/a": 2}}
    planned = rule.approved("cluster_apply", {"definition": definition})
    assert "device web2" in str(cluster.result(planned).plan["diff"])
    admin.exec("cluster_apply", plan=planned)
    assert not admin.exec("cluster_apply", {"definition": definition}, dry_run=True).plan["diff"]
    rule.run("permit_issue", ON_WEB, ttl_s=600)
    rule.run("config_rollback", revision=before)
    assert admin.config_get("app/test/a") == 1


def test_by_a_free_or_an_approved_permit_issue(rule, admin):
    plain = ON_VALUES | {"free": False}
    with rule.free_jobs("permit_issue"):
        assert_refused(admin, "permit_issue", ON_VALUES)
        admin.exec("permit_issue", plain)
        with pytest.raises(tiebeam.Conflict):
            admin.exec("permit_issue", ON_VALUES, plan=rule.approved("permit_issue", plain))
    assert_refused(admin, "config_set", new_value())


@pytest.mark.parametrize(
    ("job", "params"),
    [("permit_issue", ON_VALUES), ("cluster_apply", {"definition": {"permits": [ON_VALUES]}})],
)
def test_by_a_schedule_that_issues_it_again(admin, job, params):
    with pytest.raises(tiebeam.InvalidParameter, match="schedule"):
        plan(admin, "schedule_add", {"name": "a", "cron": "@daily", "job": job, "params": params})


def test_by_taking_over_from_a_colleague_who_has_issued_permits(rule, admin):
    kim = rule.user("kim", "exaadm")
    for holder in "kim", "lea":
        rule.run("permit_issue", ON_VALUES, to=holder, by=kim)
    leave = {"username": "kim", "take_over": True}
    assert_refused(admin, "user_delete", leave)
    rule.run("user_delete", leave)
    assert_refused(admin, "config_set", new_value())
    rule.lea.exec("config_set", new_value())


def test_by_adding_up_several_permits(rule, admin):
    jobs, both = ["config_set", "config_undo"], {"set": {"app/a/x": 1, "app/b/x": 1}}
    for path in "app/a", "app/b":
        rule.run("permit_issue", ON_VALUES, may=jobs, paths=[path], bytes_max=1000)
    rule.run("permit_issue", ON_VALUES, may=jobs, paths=["app"], free=False)
    assert_refused(admin, "config_change", both)
    assert_refused(admin, "config_undo", {"revision": rule.run("config_change", both).revision})
    admin.config_change(set={"app/b/x": 2})
    large = "x" * 2000
    with pytest.raises(tiebeam.Declined, match="bytes_max"):
        admin.config_set("app/a/x", large)
    with pytest.raises(tiebeam.Declined, match="bytes_max"):
        admin.config_change(set={"app/a/x": large})
    rule.run("config_set", path="app/a/x", value=large)
    with pytest.raises(tiebeam.Declined, match="bytes_max"):
        admin.exec("config_undo", {"revision": admin.config_set("app/a/x", 1).revision})


def test_by_the_deferred_undo_of_a_future_revision(rule, admin):
    rule.run("permit_issue", ON_VALUES, may=["config_undo"])
    revision = admin.exec("cluster_info").output["revision"] + 1
    assert_refused(admin, "config_undo", {"revision": revision}, not_before=in_hours(1))


def test_by_a_rejected_plan(rule, admin):
    rule.run("permit_issue", ON_VALUES)
    reject(rule.lea, planned := plan(admin, "config_set", new_value()))
    with pytest.raises(tiebeam.Conflict, match="rejected by lea"):
        admin.exec("config_set", plan=planned)


def test_by_deferring_a_job_beyond_the_expiry(cluster, rule, admin):
    rule.run("permit_issue", ON_VALUES, free=False)
    rule.run("permit_issue", ON_VALUES, ttl_s=15)
    job = admin.start("config_set", value := new_value(), not_before=in_hours(17 / 3600))
    assert not cluster.result(job).ok
    assert not cluster.exec("config_get", path=value["path"]).ok
    assert_refused(admin, "config_set", value)


def test_by_other_devices_programs_or_force(cluster, rule, admin):
    rule.run("permit_issue", ON_WEB, may=["device_run"], devices="all", free=False)
    permit = rule.run("permit_issue", ON_WEB, uses=3).output["permit"]
    for devices in "db1", ["web1", "db1"], "all":
        assert_refused(admin, "device_run", drain(devices))
    for more in {"program": "wipe"}, {"force": True}:
        assert_refused(admin, "device_run", drain("web1", **more))
    parent = admin.exec("device_run", drain("group:web"))
    for job in parent.job_id, *(parent.output[name]["job"] for name in ("web1", "web2")):
        assert f"no approval, by permit {permit}" in shell_of(cluster)(f"show {job}")
    assert_refused(admin, "device_run", drain("group:web"))
    admin.exec("device_run", drain("web1"))
    assert_refused(admin, "device_run", drain("web1"))


def test_by_deferring_more_jobs_than_it_has_uses(cluster, rule, admin):
    rule.run("permit_issue", ON_WEB, uses=1)
    soon = in_hours(10 / 3600)
    jobs = [admin.start("device_run", drain(name), not_before=soon) for name in ("web1", "web2")]
    assert sum(cluster.result(job).ok for job in jobs) == 1


def test_by_a_selector_that_grows_while_the_job_is_deferred(cluster, rule, admin):
    begun = cluster.exchange / "begun"
    begun.unlink(missing_ok=True)
    rule.run("permit_issue", ON_WEB, may=["device_run/slow"], devices="web1")
    with rule.free_jobs("device_set"):
        admin.exec("device_set", {"devices": "web1", "labels": {"turn": "next"}})
        call = {"devices": "turn=next", "program": "slow"}
        job = admin.start("device_run", call, not_before=in_hours(10 / 3600))
        admin.exec("device_set", {"devices": "db1", "labels": {"turn": "next"}})
    assert not cluster.result(job).ok
    assert not begun.exists() or "db1" not in begun.read_text()


def test_by_child_jobs_after_a_revocation(cluster, rule, admin):
    begun, hold = cluster.exchange / "begun", cluster.exchange / "hold"
    begun.unlink(missing_ok=True)
    hold.touch()
    rule.run("permit_issue", ON_WEB, may=["device_run"], free=False)
    with rule.free_permit("device_run/slow", devices="group:web"):
        job = admin.start("device_run", {"devices": "group:web", "program": "slow", "batch": "1"})
        wait_for("the first device", begun.exists)
    hold.unlink()
    assert not cluster.result(job).ok
    assert begun.read_text() == "web1\n"


def test_by_widening_it_with_a_free_job(rule, admin):
    rule.run("permit_issue", ON_WEB)
    newcomer = json.dumps({"web9": {"address": own_address(), "groups": ["web"]}})
    with rule.free_jobs("device_set", "device_define", "device_import", "device_hold"):
        for job, params in [
            ("device_set", {"devices": "db1", "groups": ["web"]}),
            ("device_set", {"devices": "web1", "address": own_address()}),
            ("device_set", {"devices": "web1", "ladder": ["program:wipe"]}),
            ("device_import", {"format": "yaml", "text": newcomer}),
            ("device_define", program("drain", "/bin/true", "other")),
        ]:
            with pytest.raises(tiebeam.Declined, match="widens permit"):
                admin.exec(job, params)
        admin.exec("device_define", program("wipe", "/bin/true", "other"))
        admin.exec("device_hold", {"devices": "web1", "why": "on fire"})
    rule.run("device_release", devices="web1")


def test_a_free_job_widens_it_after_an_approval(cluster, rule, admin):
    rule.run("permit_issue", ON_WEB)
    with rule.free_jobs("device_set"):
        planned = plan_in(shell_of(cluster)(f"plan device set web1 address: {own_address()}"))
        assert state_of(admin, planned) == "waiting"
        assert "widens permit" in shell_of(cluster, "lea")(f"approve {planned} --yes")
        admin.exec("device_set", plan=planned)


def test_the_approver_of_a_new_member_is_told_of_the_permit(rule, admin):
    rule.run("permit_issue", ON_VALUES, to="group:leads")
    user = {"username": "gina", "userid": 4000, "group": "leads"}
    assert "widens permit" in str(admin.exec("user_create", user, dry_run=True).warnings)


def test_by_widening_it_between_its_approval_and_its_issue(rule, admin):
    rule.run("device_set", devices="web1", labels={"rack": "a"})
    with rule.free_jobs("device_set"):
        planned = rule.approved("permit_issue", ON_WEB | {"devices": "rack=a"})
        admin.exec("device_set", {"devices": "db1", "labels": {"rack": "a"}})
        admin.exec("permit_issue", plan=planned, check=False)
    assert_refused(admin, "device_run", drain("db1"))


def test_by_hiding_a_device_until_a_revert(rule, admin):
    rule.run("device_set", devices=["web1", "db1"], labels={"row": "a"})
    with rule.free_jobs("device_set"):
        move = {"devices": "db1", "labels": {"row": "b"}}
        change = admin.exec("device_set", move, confirm_within_s=600)
        with pytest.raises(tiebeam.Declined, match="confirm"):
            rule.run("permit_issue", ON_WEB, devices="row=a")
        admin.exec("config_revert", {"job_id": change.job_id})


def test_by_a_firmware_plan_for_other_devices(tmp_path):
    with open_site(tmp_path) as site:
        bmcs = [site.machine(name, targets={"BIOS": "1.0"}) for name in ("db", "web")]
        for version in "1.0", "2.0":
            site.image("BIOS", version, name=f"bios-{version}")
        rule, admin = Rule(site.cluster).turn_on(), site.cluster.client

        def update(devices):
            planned = admin.exec("firmware_update", {"devices": devices, "to": "bios-2.0"})
            admin.exec("firmware_update", {"plan": planned.job_id})

        with rule.free_permit("firmware_update", devices="web"):
            with pytest.raises((tiebeam.Declined, tiebeam.Forbidden)):
                update("all")
            with pytest.raises((tiebeam.Declined, tiebeam.Forbidden)):
                admin.exec("firmware_update", {"devices": "db", "to": "bios-2.0", "unseen": True})
            update("web")
            assert [len(bmc.writes) for bmc in bmcs] == [0, 1]
            # The newer permit is the one that covers this plan.
            with rule.free_permit("firmware_update", devices="db"):
                update("db")
        assert [len(bmc.writes) for bmc in bmcs] == [1, 1]


def test_an_approved_runbook_runs_and_frees_nothing_else(tmp_path):
    with open_web(tmp_path, 1, with_pip=False) as web:
        rule, admin = Rule(web.cluster).turn_on(), web.cluster.client
        [steps] = admin.exec("permit_list").output
        rule.run("permit_issue", to="webrun", may=steps["may"], devices=HOSTS, free=True)
        call = {"hosts": HOSTS, "version": "2.10"}
        assert_refused(web.ann, "web_upgrade", call)
        grant(rule.lea, planned := plan(web.ann, "web_upgrade", call))
        web.ann.exec("web_upgrade", plan=planned)
        assert len(web.steps()) == 8
        assert_refused(admin, "device_run", drain("web1"))
