"""The settings, the exceptions, the grant, and the command line."""

import json
import re
from pathlib import Path

import pytest
import tiebeam

from lab.approvals import (
    REFUSAL,
    Rule,
    ask,
    asked_in,
    assert_refused,
    call_as_root,
    grant,
    in_hours,
    listed,
    new_value,
    plan,
    plan_in,
    settings,
    shell_of,
)
from lab.cluster import PASSWORD, lacking, wait_for
from lab.plugins import EXAMPLES
from lab.records import wait_for_record
from sign_on.logins import with_token


def test_the_walk_of_the_manual(cluster, admin):
    ann, lea = shell_of(cluster), shell_of(cluster, "lea")
    refused = cluster.cli("config", "set", "app/prod/port", 443, check=False)
    assert refused.returncode and REFUSAL in refused.stderr
    ann(f"approval reject {asked_in(refused.stderr)} --reason 'it has none'")
    planned = asked_in(ann("config set app/prod/port 443 --reason 'CHG 812'", 3))
    shown = lea(f"approve {planned}", 1, typed="n\n")
    assert "admin wants to run config_set: CHG 812" in shown
    assert "~ app/prod/port: 80 → 443" in shown
    assert f"tiebeam approval reject {planned}" in shown
    assert planned in lea("approval list")
    assert "--yes" in lea(f"approve {planned}", 2)
    assert f"tiebeam approve {planned}" in assert_refused(admin, "config_set", plan=planned)
    lea(f"approve {planned}", typed="y\n")
    ann(f"apply {planned}")
    assert admin.config_get("app/prod/port") == 443


def test_a_request_reaches_the_feed_and_the_list(rule, admin):
    with rule.feed() as receiver:
        planned = plan(admin, "config_set", new_value(), reason="CHG 812")
        assert planned not in listed(rule.lea)
        jobs = [ask(admin, planned)]
        facts = {"user": "admin", "name": "config_set", "reason": "CHG 812"}
        assert listed(rule.lea)[planned].items() >= (facts | {"state": "waiting"}).items()
        jobs += [grant(rule.lea, planned), admin.exec("config_set", plan=planned)]
        asked, granted, applied = (receiver.about(job.job_id)["data"] for job in jobs)
    assert asked["plan"] == granted["plan"] == facts | {"id": planned}
    assert f"jobs/{planned}" in str(asked) and granted["user"] == "lea"
    assert applied.items() >= (facts | {"approved_by": "lea"}).items()
    assert planned not in listed(rule.lea)


def test_an_approver_takes_an_approval_back(cluster, rule, admin):
    planned = rule.approved("config_set", new_value())
    shell_of(cluster, "lea")(f"approval reject {planned} --reason 'wrong port'")
    assert "rejected by lea: wrong port" in shell_of(cluster)(f"apply {planned}", 3)
    assert planned not in listed(admin)
    for call, client in (ask, admin), (grant, rule.lea):
        with pytest.raises(tiebeam.UnknownJobId):
            call(client, planned)


def test_the_record_names_the_approver(cluster, rule):
    value, shell = new_value(), shell_of(cluster)
    applied = rule.run("config_set", value)
    assert applied.plan["approved_by"] == "lea"
    job = wait_for_record(cluster, applied.job_id)
    for line in (f"show {job}", f"what-happened {job}", f"what-happened {value['path']}"):
        assert re.search(r"approved\s+by\s+lea", shell(line)), line


def test_approve_shows_targets_and_names_withheld_parameters(cluster, admin):
    command = {"argv": ["/bin/cat"], "nodes": [11], "stdin": "not-for-lea"}
    shown = shell_of(cluster, "lea")(f"approve {plan(admin, 'command_run', command)} --yes")
    assert "/bin/cat" in shown and "`stdin` is withheld" in shown and "not-for-lea" not in shown
    planned = plan(admin, "command_run", {"argv": ["/bin/true"], "nodes": "all"})
    assert "node 11" in shell_of(cluster, "lea")(f"approve {planned} --yes")


def test_alone_only_the_examples_of_the_exceptions_pass(cluster, admin):
    revision = cluster.output("cluster_info")["revision"]
    passed, refused = set(), set()
    for job in map(admin.job_desc, admin.job_list()):
        for example in job.examples if job.kind != "read" else []:
            try:
                # If the rule missed an example, that job would still never begin.
                admin.cancel(admin.start(job.name, example, not_before=in_hours(1), reason="CHG"))
                passed.add(job.name)
            except tiebeam.RpcError as error:
                (refused if REFUSAL in str(error) else passed).add(job.name)
    print(f"{len(refused)} jobs refused; passed: {sorted(passed)}")
    free = "approval_grant config_confirm config_revert file_delete file_put firmware_update"
    free += " approval_reject approval_request permit_revoke token_revoke"
    free += " cluster_freeze_add cluster_freeze_override cluster_freeze_remove"
    assert passed == set(free.split())
    assert cluster.output("cluster_info")["revision"] == revision


def test_the_exceptions_need_no_approval(rule, admin):
    bob = rule.user("bob", "exausers")
    bob.exec("token_create", {"name": "one"})
    bob.exec("token_create", {"name": "two", "username": "bob"})
    bob.exec("user_passwd", {"username": "bob", "password": PASSWORD * 2})
    admin.exec("token_revoke", {"name": "one", "username": "bob"})
    issued = rule.run("permit_issue", to="bob", may=["config_get"], paths=["app/prod"])
    admin.exec("permit_revoke", {"permit": issued.output["permit"]})
    for job in ("config_confirm", "config_revert"):
        planned = rule.approved("config_set", new_value(), confirm_within_s=600)
        admin.exec(job, {"job_id": admin.exec("config_set", plan=planned).job_id})


@pytest.mark.parametrize("path", ["app/test", "app/test/a/b", "/app/test/a"])
def test_a_free_path_needs_no_approval(admin, path):
    admin.config_set(path, {"a": 1})
    admin.config_merge(path, {"b": 2})
    admin.config_delete(path)


def test_several_changes_are_free_only_if_each_written_path_is(rule, admin):
    free = {"set": {"app/test/one": 1}, "delete": ["app/test/two"], "expect": {"app/freeze": 0}}
    admin.config_delete("app/test")
    admin.config_change(**free)
    for path in ("app/prod/several", "app/testing"):
        assert_refused(admin, "config_change", free | {"set": {"app/test/one": 2, path: 2}})
        assert_refused(admin, "config_change", free | {"delete": ["app/test/two", path]})
    rule.run("config_change", set={"app/test/one": 3, "app/prod/several": 3})
    assert admin.config_get("app/test/one") == admin.config_get("app/prod/several") == 3


def test_import_edit_undo_and_rollback_are_free_within_free_paths(cluster, admin, tmp_path):
    (tmp_path / "new.yaml").write_text("size: 1\n")
    words = ["config", "import", tmp_path / "new.yaml", "--yes", "--path"]
    cluster.cli(*words, "app/test/file")
    assert REFUSAL in cluster.cli(*words, "app/prod", check=False).stderr
    shell_of(cluster)("config edit app/test/file", typed="y\n", EDITOR="/bin/sed -i s/1$/2/")
    assert admin.config_get("app/test/file/size") == 2
    revision = admin.config_set("app/test/file/size", 3).revision
    admin.exec("config_undo", {"revision": revision})
    assert_refused(admin, "config_rollback", {"revision": revision})
    cluster.cli("config", "rollback", revision, "--yes")
    assert admin.config_get("app/test/file/size") == 3


def test_a_free_job_needs_no_approval_until_that_is_undone(rule, admin):
    freed = rule.run("general_settings", settings(free_jobs=["bucket_add"]))
    assert "bucket_add" in str(admin.exec("settings_list", {"sections": ["approvals"]}).output)
    admin.exec("bucket_add", {"bucket_name": "one", "public": True})
    assert_refused(admin, "bucket_delete", {"bucket_name": "one"})
    rule.run("config_undo", revision=freed.revision)
    assert_refused(admin, "bucket_add", {"bucket_name": "two", "public": True})


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *[("group", value) for value in ("unknown", 3300, ["leads"])],
        *[("free_paths", [path]) for path in ("users", "", "/", "apple", "app//a", 1)],
        ("free_paths", "app/test"),
        ("free_paths", ["app/test"] * 201),
        *[("free_jobs", [job]) for job in ("unknown", "*", "user_modify", "user_sync")],
    ],
)
def test_a_bad_setting_is_refused(admin, key, value):
    with pytest.raises(tiebeam.InvalidParameter, match=key):
        plan(admin, "general_settings", settings(**{key: value}))
    with pytest.raises((tiebeam.InvalidParameter, tiebeam.JobFailed), match=key):
        plan(admin, "cluster_apply", {"definition": {"settings": {"approvals": {key: value}}}})


def test_only_the_jobs_of_six_groups_and_a_pause_can_be_free(admin):
    groups = {"database", "devices", "files", "firmware", "nodes", "storage"}
    jobs = set(admin.job_list())
    free = {job for job in jobs if admin.job_desc(job).group in groups} | {"schedule_pause"}
    plan(admin, "general_settings", settings(free_jobs=sorted(free)))
    for job in jobs - free:
        with pytest.raises(tiebeam.InvalidParameter, match="cannot be free"):
            plan(admin, "general_settings", settings(free_jobs=[job]))


def test_a_permit_needs_an_approval_and_an_approval_adds_no_right(rule, admin):
    holder = rule.user("holder", "exausers")
    issued = rule.run("permit_issue", to="holder", may=["config_set"], paths=["app/prod"])
    assert_refused(holder, "config_set", new_value())
    wait_for(
        "the denial", lambda: "denied" in [it.get("audit") for it in admin.history(user="holder")]
    )
    rule.run("config_set", new_value(), by=holder)
    planned = rule.approved("config_set", new_value(), holder)
    admin.exec("permit_revoke", {"permit": issued.output["permit"]})
    with pytest.raises(tiebeam.Forbidden):
        holder.exec("config_set", plan=planned)


def test_who_may_not_approve(cluster, rule, admin):
    chief = rule.user("chief", "exaadm", "leads")
    planned = plan(chief, "config_set", new_value())
    with with_token(
        cluster, rule.lea.exec("token_create", {"name": "ci"}).output["token"]
    ) as token:
        for client, error, why in [
            (chief, tiebeam.Declined, "your own plan"),
            (admin, tiebeam.Declined, "only members"),
            (token, tiebeam.Forbidden, "API token"),
            (rule.user("blind", "leads"), tiebeam.UnknownJobId, "no open plan"),
        ]:
            with pytest.raises(error, match=why):
                grant(client, planned)
    grant(rule.lea, planned, dry_run=True)
    assert_refused(chief, "config_set", plan=planned)

    planned = plan(admin, "config_set", new_value())
    for approver in (chief, rule.lea):
        assert grant(approver, planned).output["approved_by"] == "chief"


def test_only_an_open_plan_can_be_approved(cluster, rule, admin):
    applied = rule.run("config_set", new_value())
    for planned in ("11.999999", applied.job_id, applied.plan["plan"]):
        with pytest.raises(tiebeam.UnknownJobId):
            grant(rule.lea, planned)
        assert "wants to run" not in shell_of(cluster, "lea")(f"approve {planned}", 2)
    planned = plan(admin, "config_set", new_value())
    with pytest.raises(tiebeam.TiebeamError, match="no open plan"):
        grant(rule.lea, planned.replace("11.", "12."))


def test_a_deferred_job_must_begin_before_its_plan_expires(rule, admin):
    planned = rule.approved("config_set", new_value())
    for hours, window in [(25, {}), (23.5, {}), (1, {"start_within_s": 86_400})]:
        late = {"plan": planned, "not_before": in_hours(hours), **window}
        assert "expires" in assert_refused(admin, "config_set", **late)
    admin.cancel(admin.start("config_set", plan=planned, not_before=in_hours(22)))


def test_a_wait_for_locks_must_end_before_the_plan_expires(rule, admin):
    planned = rule.approved("config_set", new_value())
    assert "expires" in assert_refused(admin, "config_set", plan=planned, start_within_s=86_401)
    admin.exec("config_set", plan=planned, start_within_s=80_000)


def test_a_definition_is_applied_by_its_plan(cluster, admin, tmp_path):
    file, secrets, shell = tmp_path / "site.yaml", tmp_path / "secrets", shell_of(cluster)
    file.write_text(
        "schemas: {app/shop: {properties: {password: {secret: true}}}}\n"
        "values: {app/shop: {password: {$secret: shop}}}\n"
        "permits: [{to: lea, may: [config_get], paths: [app/shop]}]\n"
    )
    secrets.write_text("shop: first-secret")
    apply = f"cluster apply {file} --secrets {secrets}"
    assert REFUSAL in cluster.cli(*apply.split(), "--yes", check=False).stderr
    planned = plan_in(shell(f"{apply} --dry-run"))
    shown = shell_of(cluster, "lea")(f"approve {planned} --yes")
    assert "+ permits/lea" in shown and "`secrets` is withheld" in shown
    secrets.write_text("shop: other-secret")
    assert "other parameters" in cluster.cli(*apply.split(), "--plan", planned, check=False).stderr
    secrets.write_text("shop: first-secret")
    shell(f"{apply} --plan {planned}")
    assert "first-secret" in str(cluster.output("config_get", path="app/shop", reveal=True))
    assert "nothing to change" in shell(f"{apply} --yes")


def test_an_approved_schedule_runs_and_its_new_owner_is_in_the_diff(rule, admin):
    owner, value = rule.user("owner", "exaadm"), new_value()
    schedule = {"name": "tick", "cron": "* * * * * *", "job": "config_set", "params": value}
    rule.run("schedule_add", schedule, by=owner)
    wait_for("a run", lambda: Path(value["path"]).name in admin.config_get("app/prod"))
    for job, params in [
        ("schedule_resume", {"name": "tick", "take_over": True}),
        ("user_modify", {"username": "owner", "login_enabled": False, "take_over": True}),
    ]:
        assert_refused(admin, job, params)
        diff = admin.exec(job, params, dry_run=True).plan["diff"]
        assert ("owner", "admin") in [(it.get("old"), it.get("value")) for it in diff]
    rule.run("schedule_resume", name="tick", take_over=True)
    rule.run("schedule_remove", name="tick")


@pytest.mark.long
def test_root_repairs_a_rule_without_approvers(make_cluster):
    cluster = make_cluster()
    rule = Rule(cluster).turn_on()
    assert "nobody can approve" in str(rule.run("user_delete", username="lea").warnings)
    for job, params in [
        ("group_delete", {"groupname": "leads"}),
        ("general_settings", settings(group="")),
    ]:
        assert_refused(cluster.client, job, params)
        answer = call_as_root(cluster.master(), "job_exec", job, {"params": params})
        assert answer["result"]["result_name"] == "OK"
    cluster.output("config_set", new_value())


@pytest.mark.long
def test_an_approval_expires_with_its_plan(make_cluster):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    cluster = make_cluster()
    rule = Rule(cluster).turn_on()
    planned = rule.approved("config_set", new_value())
    for_sunday = plan(cluster.client, "config_set", new_value())
    ask(cluster.client, for_sunday, ttl_s=3 * 86_400)
    grant(rule.lea, for_sunday)
    node = cluster.master()
    node.environment |= {"LD_PRELOAD": library or lacking("libfaketime"), "FAKETIME": "+25h"}
    node.environment |= {"FAKETIME_DONT_FAKE_MONOTONIC": 1}
    node.restart()
    with pytest.raises(tiebeam.UnknownJobId):
        grant(cluster.connect("lea"), planned)
    with pytest.raises(tiebeam.RpcError, match="expired|24 hours"):
        cluster.connect().exec("config_set", plan=planned)
    admin, shell = cluster.connect(), shell_of(cluster)
    # A new plan clears away the old ones.
    plan(admin, "config_set", new_value())
    assert list(listed(admin)) == [for_sunday]
    for line, status in ("show", 0), ("what-happened", 0), ("apply --wait-for-approval 1h", 1):
        assert "has expired unused" in shell(f"{line} {planned}", status)
    admin.exec("config_set", plan=for_sunday)


@pytest.mark.long
def test_an_approved_template_rolls_out_free_values(make_cluster, tmp_path):
    cluster, motd = make_cluster(settings={"files.allow": tmp_path}), tmp_path / "motd"
    Rule(cluster).turn_on(free_paths=["app/test"])
    cluster.client.config_set("app/test", "one")
    file, shell = tmp_path / "motd.yaml", shell_of(cluster)
    files = {str(motd): {"text": "{{ app.test }}"}}
    file.write_text(json.dumps({"name": "motd", "reads": ["app/test"], "files": files}))
    planned = plan_in(shell(f"template set {file} --dry-run"))
    assert "+one" in shell_of(cluster, "lea")(f"approve {planned} --yes") and not motd.exists()
    shell(f"apply {planned}")
    shell("config set app/test two --wait")
    assert motd.read_text() == "two"


def test_a_plugin_is_added_by_a_repeat_or_by_its_dry_run(cluster, rule):
    shell = shell_of(cluster)
    grant(rule.lea, asked_in(shell(f"plugin add {EXAMPLES}/disk", 3)))
    shell(f"plugin add {EXAMPLES}/disk")
    rule.run("plugin_remove", plugin_name="disk")
    planned = plan_in(shell(f"plugin add {EXAMPLES}/disk --dry-run"))
    grant(rule.lea, planned)
    shell(f"apply {planned}")
    rule.run("plugin_remove", plugin_name="disk")
