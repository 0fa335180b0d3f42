"""An API token makes no login that would outlive it, by whichever job."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab import plugins
from lab.cluster import PASSWORD, PATIENCE, own_address, wait_for
from lab.neighbour import certificate
from sign_on.logins import api_token, entry, in_seconds, rpc, status, with_token

NEW = "another-long-password"
SECRET = {"$secret": "new"}


def schedule(job, **params):
    return {"cron": "@yearly", "job": job, "params": params}


def definition(entry, secret=NEW):
    """The parameters of `cluster_apply`."""
    secrets = {"new": secret} if secret and "$secret" in str(entry) else {}
    return {"definition": {"schedules": {"reset": entry}}, "secrets": secrets}


RESET = schedule("user_passwd", username="ann", password=SECRET)
NEW_TOKEN = schedule("token_create", name="more")
OIDC = {"issuer": f"https://{own_address()}", "client_id": "c", "groups": {"exaadm": ["/ops"]}}
LDAP = {"urls": [f"ldaps://{own_address()}"], "base": "o=a", "bind_dn": "cn=b,o=a"}
LDAP["groups"] = {"exaadm": ["cn=ops,o=a"]}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(2, settings={"rpc.on_follower": "forward"})
    for name in ("ann", "deploy"):
        cluster.user(name, "exaadm")
    return cluster


@pytest.fixture(scope="module")
def token(cluster):
    return api_token(cluster, "deploy")


@pytest.fixture
def pipeline(cluster, token):
    with with_token(cluster, token) as client:
        yield client
    for row in cluster.output("schedule_list"):
        cluster.output("schedule_remove", name=row["name"])


def assert_refused(client, job, params, **options):
    before = client.exec("cluster_info").output["revision"]
    with pytest.raises(tiebeam.TiebeamError, match="API token"):
        client.exec(job, params, **options)
    assert client.exec("cluster_info").output["revision"] == before


@pytest.mark.parametrize(
    "scheduled",
    [
        RESET,
        RESET | {"paused": True},
        NEW_TOKEN,
        schedule("user_create", username="new", userid=3000, group="exaadm", password=SECRET),
        schedule("user_oidc_set", client_secret=SECRET, **OIDC),
        schedule("user_ldap_set", password=SECRET, **LDAP),
    ],
    ids=lambda scheduled: scheduled["job"],
)
def test_a_definition_adds_no_such_schedule(cluster, pipeline, scheduled):
    assert_refused(pipeline, "cluster_apply", definition(scheduled))
    cluster.output("cluster_apply", definition(scheduled))


def often(job, **params):
    return schedule(job, **params) | {"cron": "* * * * * *"}


def next_run(cluster, name):
    """Waits for a new run, and passes over those that have overlapped with an earlier one."""

    def last():
        rows = {row["name"]: row["last"] for row in cluster.output("schedule_list")}
        return (rows.get(name) or {}).get("job")

    def result():
        job = last()
        if job in (None, before) or not cluster.client.wait(job, PATIENCE):
            return None
        ended = cluster.client.result(job)
        return None if "has not ended yet" in ended.description else [ended]

    before = last()
    return wait_for(f"a run of {name}", result)[0]


RESUME = often("schedule_resume", name="reset")


def test_a_schedule_is_no_first_step(cluster, pipeline):
    cluster.user("away", "exaadm").exec("cluster_apply", definition(RESET | {"paused": True}))
    before = cluster.client.config_get("schedules/reset")
    steps = {
        "apply": often("cluster_apply", **definition(RESET | {"paused": False})),
        "mint": often("cluster_apply", definition={"schedules": {"minted": NEW_TOKEN}}),
        "resume": RESUME,
        "take": often("schedule_resume", name="reset", take_over=True),
        "delete": often("user_delete", username="away", take_over=True),
    }
    outer = often("cluster_apply", definition={"schedules": {"inner": RESUME}})
    for name, step in (steps | {"outer": outer}).items():
        pipeline.exec("schedule_add", step | {"name": name})
    names = [*steps, "inner"]
    with ThreadPoolExecutor(len(names)) as pool:
        results = pool.map(lambda name: next_run(cluster, name), names)
        for name, result in zip(names, results, strict=True):
            assert result.name == "DECLINED" and f"pause and resume {name}" in result.description
    assert cluster.client.config_get("schedules/reset") == before
    cluster.output("schedule_remove", name="outer")


def test_a_token_may_schedule_a_harmless_take_over(cluster, pipeline):
    cluster.output("schedule_add", schedule("node_list"), name="list")
    take = often("schedule_resume", name="list", take_over=True)
    pipeline.exec("schedule_add", take | {"name": "take"})
    next_run(cluster, "take").check()
    assert cluster.client.config_get("schedules/list/user") == "deploy"


@pytest.mark.long
def test_only_another_login_lifts_the_limits_of_a_schedule(cluster, pipeline):
    cluster.output("cluster_apply", definition(RESET | {"paused": True}))
    pipeline.exec("schedule_add", RESUME | {"name": "first"})
    for job in ("schedule_pause", "schedule_remove"):
        pipeline.exec(job, {"name": "first"}, confirm_within_s=1)
        assert "API token" in next_run(cluster, "first").description
    for node in cluster.nodes:
        node.restart()
    assert "API token" in next_run(cluster, "first").description
    for job in ("schedule_pause", "schedule_resume"):
        cluster.output(job, name="first")
    next_run(cluster, "first").check()


@pytest.mark.long
def test_a_schedule_for_passwords_works_after_a_tokens_revert(cluster, pipeline):
    cluster.user("eve", "exausers")
    cluster.output("schedule_add", often("user_passwd", username="eve", password=NEW), name="set")
    pipeline.exec("schedule_remove", {"name": "set"}, confirm_within_s=1)
    next_run(cluster, "set").check()


@pytest.mark.parametrize(
    ("job", "params"),
    [
        ("cluster_apply", definition(RESET, "a-password-of-the-token")),
        ("cluster_apply", definition(RESET | {"cron": "@monthly"}, None)),
        (
            "cluster_apply",
            definition(schedule("user_passwd", username="admin", password=SECRET), None),
        ),
        ("cluster_apply", definition(RESET | {"paused": False}, None)),
        ("schedule_resume", {"name": "reset"}),
        ("schedule_resume", {"name": "reset", "take_over": True}),
    ],
    ids=["secret", "cron", "user", "paused", "resume", "take_over"],
)
def test_such_a_schedule_is_not_changed(cluster, pipeline, job, params):
    cluster.output("cluster_apply", definition(RESET | {"paused": True}))
    assert_refused(pipeline, job, params)


def test_such_a_schedule_is_not_taken_over_from_a_leaver(cluster, pipeline):
    cluster.user("leaver", "exaadm").exec("cluster_apply", definition(RESET))
    leaver = {"username": "leaver", "take_over": True}
    assert_refused(pipeline, "user_modify", leaver | {"login_enabled": False})
    assert_refused(pipeline, "user_delete", leaver)


def test_such_a_schedule_may_be_repeated_paused_and_removed(cluster, pipeline):
    cluster.output("cluster_apply", definition(RESET))
    for secret in (None, NEW):
        pipeline.exec("cluster_apply", definition(RESET, secret))
    assert [row["user"] for row in cluster.output("schedule_list")] == ["admin"]
    pipeline.exec("schedule_pause", {"name": "reset"})
    pipeline.exec("schedule_remove", {"name": "reset"})


def test_the_rule_holds_for_deferred_planned_and_forwarded_jobs(cluster, pipeline, token):
    params = definition(RESET)
    assert_refused(pipeline, "cluster_apply", params, not_before=in_seconds(1))
    assert_refused(pipeline, "cluster_apply", params, dry_run=True)
    plan = cluster.connect("deploy").exec("cluster_apply", params, dry_run=True).job_id
    assert_refused(pipeline, "cluster_apply", params, plan=plan)
    route = {"node": cluster.nodes[1], "headers": {"authorization": f"Bearer {token}"}}
    assert (
        "API token" in rpc(cluster, "job_exec", "cluster_apply", {"params": params}, **route).text
    )


def test_a_revert_does_only_what_its_timer_would(cluster, pipeline):
    cluster.output("cluster_apply", definition(RESET))
    before = cluster.client.config_get("schedules/reset")
    removal = cluster.client.exec("schedule_remove", {"name": "reset"}, confirm_within_s=600)
    pipeline.exec("config_revert", {"job_id": removal.job_id})
    assert cluster.client.config_get("schedules/reset") == before


def test_undo_and_rollback_bring_back_no_password_schedule_or_provider(cluster, pipeline):
    cluster.user("bob", "exaadm")
    cluster.output("user_oidc_set", OIDC, client_secret=NEW)
    before = cluster.exec("cluster_apply", definition(RESET)).check().revision
    for change in [
        cluster.exec("user_passwd", username="bob", password=NEW),
        cluster.exec("schedule_remove", name="reset"),
        cluster.exec("user_oidc_remove"),
    ]:
        pipeline.exec("config_undo", {"revision": change.check().revision}, check=False)
    pipeline.exec("config_rollback", {"revision": before})
    assert status(cluster, "bob", NEW) == 200 and cluster.output("schedule_list") == []
    assert not cluster.exec("config_get", path="sign_on/oidc").ok


def test_other_work_on_users_and_schedules_stays_allowed(cluster, pipeline):
    made = pipeline.exec("user_create", {"username": "cid", "userid": 3001, "group": "exausers"})
    assert not isinstance(made.output.get("one_time_secret"), str)
    users = cluster.output("cluster_export")["users"] | {
        "dan": {"userid": 3002, "group": "monitor"}
    }
    users["ann"]["additional_groups"] = ["monitor"]
    pipeline.exec("cluster_apply", {"definition": {"users": users}})
    assert status(cluster, "ann", PASSWORD) == 200
    pipeline.exec("user_delete", {"username": "cid"})
    harmless = schedule("cluster_apply", **definition(schedule("node_list")))
    pipeline.exec("schedule_add", harmless | {"name": "harmless"})
    cluster.output("schedule_add", schedule("node_list"), name="list")
    pipeline.exec("schedule_resume", {"name": "list", "take_over": True})


@pytest.mark.long
@pytest.mark.parametrize("last", ["cert_update", "general_settings"])
def test_an_authority_for_client_certificates_gets_a_warning(make_cluster, tmp_path, last):
    cluster = make_cluster()
    certificate(tmp_path, cluster.master().host)
    files = {"key": "key.pem", "cert": "cert.pem", "ca": "authority.pem"}
    steps = {
        "cert_update": {key: (tmp_path / name).read_text() for key, name in files.items()},
        "general_settings": {"changes": {"ssl": {"cert_verify": "optional"}}},
    }
    (tmp_path / "both.pem").write_text(cluster.ca_file.read_text() + steps["cert_update"]["ca"])
    cluster.ca_file = tmp_path / "both.pem"
    with with_token(cluster, api_token(cluster, "admin")) as client:
        [first] = steps.keys() - {last}
        assert "API token" not in str(client.exec(first, steps[first]).warnings)
        assert "API token" in str(client.exec(last, steps[last]).warnings)


@pytest.mark.long
def test_a_plugin_writes_no_user(tmp_path_factory):
    script = """echo '{"merge": {"users": {"admin": {"credential": "x"}}}}' >$TIEBEAM_RESULT"""
    with plugins.open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        plugins.install(cluster, "site", write={"kind": "modify", "script": script})
        before = entry(cluster, "admin")
        with with_token(cluster, api_token(cluster, "admin")) as client:
            client.exec("site_write")
        assert entry(cluster, "admin") == before
        assert "admin" in cluster.client.config_get("app/site/users")
