"""The ways by which one person might get a change through. The last ones are known to remain."""

import hashlib
import tarfile
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab import buckets, plugins
from lab.approvals import (
    Rule,
    ask,
    assert_refused,
    call_as_root,
    grant,
    in_hours,
    new_value,
    plan,
    reject,
    request,
    settings,
)
from lab.bmcs import image_bytes
from lab.cluster import PASSWORD, need, wait_for
from lab.neighbour import printed_by
from lab.site import open_site
from sign_on.logins import rpc, status, token_status, with_token

NEW = "another-long-password"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with plugins.open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def chief(rule):
    return rule.user("chief", "exaadm", "leads")


def upload_plugin(cluster, name, **jobs):
    """Returns the parameters of `plugin_add`."""
    archive = cluster.folder / f"{name}.tar"
    with tarfile.open(archive, "w", format=tarfile.USTAR_FORMAT) as tar:
        for file in plugins.write_plugin(cluster.folder, name, **jobs).iterdir():
            tar.add(file, file.name)
    place = (cluster, cluster.master(), "PUT", f"plugins/{archive.name}", buckets.ADMIN)
    buckets.request(*place, content=archive.read_bytes()).raise_for_status()
    return {"file": archive.name}


def test_by_changing_the_rule(admin):
    off = {"approvals": {"group": ""}}
    for job, params in [
        ("general_settings", {"changes": off}),
        ("general_settings", settings(free_paths=["app"])),
        ("cluster_apply", {"definition": {"settings": off}}),
        ("config_rollback", {"revision": 1}),
        ("group_delete", {"groupname": "leads"}),
    ]:
        assert_refused(admin, job, params)
    with pytest.raises(tiebeam.RpcError):
        admin.config_delete("settings/approvals")


def test_by_becoming_an_approver(admin):
    for job, params in [
        ("user_create", {"username": "twin", "userid": 4000, "group": "leads"}),
        ("user_modify", {"username": "admin", "additional_groups": ["leads"]}),
        ("user_passwd", {"username": "lea", "password": NEW}),
        ("token_create", {"username": "lea", "name": "mine"}),
        ("node_token", {}),
    ]:
        assert_refused(admin, job, params)


def test_by_the_effects_of_a_dry_run(cluster, admin):
    plan(admin, "user_passwd", {"username": "lea", "password": NEW})
    assert status(cluster, "lea", NEW) == 401
    made = admin.exec("token_create", {"username": "lea", "name": "dry"}, dry_run=True)
    assert token_status(cluster, (made.output or {}).get("token")) == 401
    mark = cluster.exchange / "dry"
    plan(admin, "command_run", {"argv": ["/bin/sh", "-c", f">{mark}"], "nodes": [11]})
    assert not mark.exists()


def test_by_a_read_that_names_an_acting_program(rule, admin):
    program = {"argv": ["/bin/true"], "acts": True}
    rule.run("device_define", {"what": "program", "name": "wipe", "as": program})
    with pytest.raises(tiebeam.InvalidParameter, match="wipe"):
        admin.exec("device_status", {"checks": ["wipe"]})


def test_by_an_option_or_a_schedule(admin):
    value = new_value()
    assert_refused(admin, "config_set", value, not_before=in_hours(1))
    assert_refused(admin, "config_set", value, confirm_within_s=600)
    with pytest.raises(tiebeam.InvalidParameter, match="volatile"):
        admin.exec("config_set", value, volatile=True)
    schedule = {"name": "later", "cron": "@yearly", "job": "config_set", "params": value}
    assert_refused(admin, "schedule_add", schedule)


def test_by_a_used_request_id(rule, admin):
    value = new_value()
    planned = rule.approved("config_set", value, request_id="dry")
    first, retry = (admin.exec("config_set", plan=planned, request_id="real") for _ in range(2))
    assert retry.job_id == first.job_id
    for params, key in [(value, "dry"), (new_value(), "real")]:
        with pytest.raises((tiebeam.Forbidden, tiebeam.Conflict)):
            admin.exec("config_set", params, request_id=key)


def test_by_leaving_a_free_path(admin):
    before = admin.config_get("app/prod")
    for path in ("app", "app/test2", "app/test~1a", "app/Test"):
        assert_refused(admin, "config_set", {"path": path, "value": {}})
    admin.exec("config_set", {"path": "app/test/../prod/port", "value": 1}, check=False)
    assert admin.config_get("app/prod") == before


def test_by_a_free_path_below_a_guarded_value(rule, admin):
    rule.turn_on(free_paths=["app/test", "app/prod/port/free"])
    for write in (admin.config_set, admin.config_merge):
        with pytest.raises(tiebeam.JobFailed):
            write("app/prod/port/free", {"a": 1})
    assert admin.config_get("app/prod/port") == 80


def test_by_an_approval_for_something_else(rule, admin, chief):
    value = new_value()
    planned = rule.approved("config_set", value)
    for job, params, options in [
        ("config_set", {"value": 1}, {}),
        ("config_set", new_value(), {}),
        ("config_set", {}, {"confirm_within_s": 60}),
        ("config_delete", {"path": "app/prod"}, {}),
    ]:
        with pytest.raises(tiebeam.Conflict):
            admin.exec(job, params, plan=planned, **options)
    with pytest.raises(tiebeam.UnknownJobId):
        chief.exec("config_set", plan=planned)
    admin.exec("config_set", plan=planned)


@pytest.mark.parametrize(
    ("job", "params", "other"),
    [
        ("command_run", {"argv": ["/bin/sh"], "stdin": "true"}, {"stdin": "false"}),
        ("command_run", {"argv": ["/bin/true"]}, {"env": {"A": "b"}}),
        ("user_passwd", {"username": "lea", "password": PASSWORD}, {"password": NEW}),
        ("token_create", {"username": "lea", "name": "short", "ttl_s": 1}, {"ttl_s": 0}),
        ("permit_issue", {"to": "lea", "may": ["config_get"], "paths": ["app"]}, {"reveal": True}),
        ("node_token", {"role": "learner"}, {"role": "voter"}),
    ],
)
def test_by_a_parameter_that_is_in_no_diff(rule, admin, job, params, other):
    with pytest.raises(tiebeam.Conflict, match="other parameters"):
        admin.exec(job, params | other, plan=rule.approved(job, params))


def test_by_a_request_or_a_rejection(rule, admin, chief):
    planned = plan(chief, "config_set", new_value())
    for call in ask, reject:
        with pytest.raises(tiebeam.Declined, match="only"):
            call(admin, planned)
    ask(chief, planned)
    assert_refused(chief, "config_set", plan=planned)
    grant(rule.lea, planned)
    with pytest.raises(tiebeam.Declined, match="approved already"):
        ask(chief, planned, ttl_s=604_800)
    with pytest.raises(tiebeam.TiebeamError, match="confirm"):
        reject(chief, planned, confirm_within_s=600)


def test_by_a_free_permit(rule, admin):
    """`test_free_permits.py` has the further ways."""
    setting = rule.run("general_settings", settings(free_paths=["app/test", "app/more"]))
    other, own = rule.run("config_set", new_value()), {"path": "app/own/a", "value": 1}
    schedule = {"name": "own", "cron": "@yearly", "job": "config_set", "params": own}
    wider = {"to": "admin", "may": ["config_set"], "paths": ["app"], "free": True}
    with rule.free_permit("config_set", "config_undo", paths=["app/own"], bytes_max=999) as permit:
        admin.config_set("app/own", {})
        change = admin.exec("config_set", own)
        assert admin.info(change.job_id)["right"] == f"permit {permit}"
        for job, params in [
            ("config_set", new_value()),
            ("config_delete", {"path": "app/own"}),
            ("config_change", {"set": {"app/own/a": 2, "app/owner": 2}}),
            ("config_undo", {"revision": setting.revision}),
            ("config_undo", {"revision": other.revision}),
            ("config_rollback", {"revision": other.revision}),
            ("cluster_apply", {"definition": {"values": {"app/own/a": 2}}}),
            ("schedule_add", schedule),
            ("permit_issue", wider),
        ]:
            assert_refused(admin, job, params)
        with pytest.raises(tiebeam.Declined, match="bytes_max"):
            admin.config_set("app/own/a", "x" * 1000)
        admin.exec("config_undo", {"revision": change.revision})
    assert_refused(admin, "config_set", own)


def test_by_using_an_approval_twice(cluster, rule):
    call = request("job_start", "node_token", {"plan": rule.approved("node_token", {})})

    def send(_):
        with buckets.session(cluster) as http:
            return http.post(cluster.nodes[0].url, json=call, auth=buckets.ADMIN).json()

    with ThreadPoolExecutor(4) as pool:
        assert sum("result" in answer for answer in pool.map(send, range(8))) == 1


def test_by_hiding_a_part_from_the_approver(cluster, admin):
    padded = "true" + " " * 3000 + "; the-end"
    command = {"argv": ["/bin/sh", "-c", padded]}
    long_command = {"argv": ["/bin/sh", *["x"] * 200, "the-end"]}
    schedule = {"name": "a", "cron": "@yearly", "job": "command_run"}
    for job, params in [
        ("command_run", command),
        ("command_run", long_command),
        ("config_set", {"path": "app/prod/rows", "value": [{"a": "x"}, {"a": padded}]}),
        ("config_set", {"path": "app/prod/text", "value": "x\n" * 20_000 + "the-end\x1b[2K"}),
        ("schedule_add", schedule | {"params": command | {"stdin": "x"}}),
        ("schedule_add", schedule | {"params": long_command | {"stdin": "x"}}),
    ]:
        shown = cluster.cli("approve", plan(admin, job, params), "--yes", user="lea").stderr
        assert "the-end" in shown and "\x1b[2K" not in shown, job


def test_by_the_token_of_another_user(cluster, rule, chief):
    deploy = rule.user("deploy", "exaadm")
    token = rule.run("token_create", username="deploy", name="ci", by=chief).output["token"]
    with pytest.raises(tiebeam.Declined, match="you have issued"):
        grant(chief, plan(deploy, "config_set", new_value()))
    assert "result" not in rpc(cluster, "user_login", "deploy", token).text
    with with_token(cluster, token) as program, pytest.raises(tiebeam.Forbidden):
        program.exec("user_passwd", {"username": "deploy", "password": NEW})
    chief.exec("token_revoke", {"username": "deploy", "name": "ci"})

    token = deploy.exec("token_create", {"name": "stored"}).output["token"]
    for scheme, more in [("Bearer", {}), ("bearer", {f"a{n}": "x" * 99 for n in range(50)})]:
        call = ("job_exec", "config_set", {"params": new_value(), "dry_run": True})
        answer = rpc(cluster, *call, headers=more | {"authorization": f"{scheme} {token}"})
        with pytest.raises(tiebeam.Declined, match="an API token has made"):
            grant(chief, answer.json()["result"]["result_jobid"])
    with with_token(cluster, token) as program:
        rule.run("config_set", new_value(), by=program)


def test_by_the_password_of_root(cluster, rule):
    for job, params in [
        ("user_passwd", {"password": NEW}),
        ("user_modify", {"login_enabled": True}),
    ]:
        call_as_root(cluster.master(), "job_exec", job, {"params": params | {"username": "root"}})
    assert_refused(cluster.connect("root", NEW), "config_set", new_value())


def test_by_uploading_another_plugin_after_the_approval(cluster, rule, admin):
    def upload(word):
        return upload_plugin(cluster, "swap", say={"script": f"echo {word}"})

    planned = rule.approved("plugin_add", upload("reviewed"))
    upload("other")
    assert admin.exec("plugin_add", plan=planned, check=False).name == "CONFLICT"
    rule.run("plugin_add", upload("reviewed"))
    upload("other")
    assert "reviewed" in str(cluster.output("swap_say"))


def test_by_a_job_of_a_plugin_that_is_not_free(cluster, rule, admin):
    script = """echo '{"merge": {"a": 1}}' >$TIEBEAM_RESULT"""
    jobs = {kind: {"kind": kind, "script": script} for kind in ("read", "modify")}
    rule.run("plugin_add", upload_plugin(cluster, "wiki", **jobs))
    assert_refused(admin, "wiki_modify")
    cluster.exec("wiki_read")
    plan(admin, "wiki_modify", {})
    assert "wiki" not in admin.config_get("app")
    rule.turn_on(free_jobs=["file_put", "wiki_modify"])
    admin.exec("wiki_modify")


@pytest.mark.long
class TestRemaining:
    def test_what_existed_before_the_rule(self, make_cluster):
        cluster, value = make_cluster(), {"path": "app/port", "value": 1}
        rule = Rule(cluster)
        rule.run("schedule_add", name="old", cron="* * * * * *", job="config_set", params=value)
        rule.turn_on()
        call_as_root(cluster.master(), "job_exec", "config_set", {"params": value | {"value": 2}})
        wait_for("a run", lambda: cluster.client.config_get("app/port") == 1)

    def test_a_rule_that_awaits_its_confirmation(self, make_cluster):
        admin = Rule(make_cluster()).cluster.client
        change = admin.exec("general_settings", settings(group="leads"), confirm_within_s=600)
        admin.exec("config_revert", {"job_id": change.job_id})
        admin.exec("config_set", new_value())

    def test_the_one_time_secret_of_an_approved_user(self, cluster, rule, chief):
        made = rule.run("user_create", username="new", userid=4001, group="exaadm", by=chief)
        rpc(cluster, "user_init", "new", made.output["one_time_secret"], NEW)
        twin = cluster.connect("new", NEW)
        planned = plan(twin, "config_set", new_value())
        grant(chief, planned)
        twin.exec("config_set", plan=planned)

    def test_an_auditor_who_can_read_a_token(self, cluster, rule, admin):
        token = admin.exec("token_create", {"name": "stored"}).output["token"]
        rule.run("config_schema_set", path="app/ci", schema={"properties": {"a": {"secret": True}}})
        rule.run("config_set", path="app/ci", value={"a": token})
        reader = rule.user("reader", "leads", "auditor")
        rule.run("permit_issue", to="reader", may=["config_get"], paths=["app/ci"], reveal=True)
        assert token in str(reader.exec("config_get", {"path": "app/ci", "reveal": True}).output)
        with with_token(cluster, token) as program:
            planned = plan(program, "config_set", new_value())
            grant(reader, planned)
            program.exec("config_set", plan=planned)

    def test_the_key_of_the_authority_for_client_certificates(self, cluster, rule, admin, tmp_path):
        rule.run("general_settings", changes={"ssl": {"cert_verify": "optional"}})
        words = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=lea"
        words += " -addext basicConstraints=CA:FALSE -keyout lea.key -out lea.crt"
        authority = ["-CA", cluster.ca_file, "-CAkey", cluster.ca_file.with_suffix(".key")]
        printed_by(need("openssl"), *words.split(), *authority, cwd=tmp_path)
        cluster.master().restart()
        planned = plan(admin, "config_set", new_value())
        login = {"ca": cluster.ca_file, "cert": (tmp_path / "lea.crt", tmp_path / "lea.key")}
        with tiebeam.Client(cluster.master().url, **login) as twin:
            grant(twin, planned)
        admin.exec("config_set", plan=planned)

    def test_another_image_at_an_approved_address(self, tmp_path):
        with open_site(tmp_path) as site:
            rule, admin = Rule(site.cluster).turn_on(), site.cluster.client
            reviewed, other = (image_bytes("BIOS", it, "host") for it in ("1.0", "6.6"))
            fits = {"models": ["R1"], "targets": ["BIOS"]}
            load = {"from": "a.bin", "image": "a"}
            load["fields"] = {"component": "bios", "version": "1.0", "fits": fits}
            for more in ({"sha256": hashlib.sha256(reviewed).hexdigest()}, {}):
                (site.depot / "a.bin").write_bytes(reviewed)
                planned = rule.approved("firmware_image_load", load | more)
                (site.depot / "a.bin").write_bytes(other)
                assert admin.exec("firmware_image_load", plan=planned, check=False).ok == (not more)
