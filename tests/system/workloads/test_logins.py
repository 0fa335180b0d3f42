"""Pods and pipelines log in with tokens that somebody else has signed."""

import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from consul.agents import Agent
from lab.answers import wait_for_answer
from lab.approvals import Rule, ask, grant, plan, shell_of
from lab.cluster import PATIENCE, PORT, wait_for
from lab.folders import files_with
from lab.records import wait_for_access_records
from lab.restore import back_up
from lab.shell import Shell
from lab.watchers import wait_for_watchers
from sign_on.logins import rpc, status, token_status
from teams.owners import output, refusal, with_token
from workloads.issuers import TRUST, Key, audience, claims_for, key_set


@pytest.fixture
def shop(cluster, gitlab):
    gitlab.set_up(cluster)


def variables_without_login(cluster):
    variables = cluster.cli_environment()
    del variables["TIEBEAM_USER"], variables["TIEBEAM_PASSWORD_FILE"]
    return variables


def failed_logins(cluster):
    wait_for_access_records(cluster)
    return [it for it in cluster.client.history() if it.get("audit") == "login_failed"]


def replace(file, text):
    file.with_suffix(".new").write_text(text)
    file.with_suffix(".new").replace(file)


def test_each_refused_token_gets_the_same_answer_and_its_cause_is_recorded(cluster, gitlab, shop):
    other = Key(gitlab.key.kid)
    cluster.output("user_issuer_set", name="k8s", issuer="https://k8s.invalid", keys=key_set(other))
    cluster.user("dana", "shop")
    good, now = claims_for(cluster, gitlab.url), time.time()
    signed = {
        "tiebeam:elsewhere:ci": {"aud": "tiebeam:elsewhere:ci"},
        "no trust of dana": {"aud": audience(cluster, "dana")},
        "and not one tiebeam:": {"aud": [audience(cluster, it) for it in ("ci", "admin")]},
        "`ref_path` is refs/heads/fix": {"ref_path": "refs/heads/fix"},
        "`project_id` is 200": {"project_id": 200},
        "which is over": {"exp": now - 1},
        "`exp` is missing": {"exp": None},
        "longer than a day": {"exp": now + 365 * 86400},
        "yet to come": {"nbf": now + 200},
    }
    tokens = [gitlab.token(cluster, **changes) for changes in signed.values()]
    tokens += [gitlab.key.sign(good, alg="none"), other.sign(good), "eyJ.eyJ."]

    def answer(token):
        answer = rpc(cluster, "user_state", headers={"authorization": f"Bearer {token}"})
        return answer.status_code, answer.text

    with ThreadPoolExecutor(len(tokens)) as pool:
        assert set(pool.map(answer, tokens)) == {answer("tba_000000000000_wrong")}
    assert answer(tokens[0])[0] == 401 and token_status(cluster, gitlab.key.sign(good)) == 200
    reasons = " ".join(it.get("reason", "") for it in failed_logins(cluster))
    assert [it for it in [*signed, "no issuer's key"] if it not in reasons] == []
    assert token_status(cluster, gitlab.token(cluster, ref_path="refs/heads/last")) == 401
    wait_for_answer(cluster.client, "user:ci", "`ref_path` is refs/heads/last")
    assert files_with(cluster.master(), tokens[3].rpartition(".")[2]) == []


def test_a_token_works_wherever_an_api_token_does_and_has_its_limits(make_cluster, gitlab):
    gitlab.set_up(cluster := make_cluster(3))
    cluster.output("user_modify", username="ci", add_groups=["exaadm"])
    token = gitlab.token(cluster)
    follower = next(node for node in cluster.nodes if node is not cluster.master())
    agent = Agent(follower.host, PORT, cluster.ca_file, token)
    agent.put("shop/port", "81")
    assert agent.pairs("shop/") == {"shop/port": "81"} and status(cluster, "ci", token) == 200
    with with_token(cluster, token) as ci:
        record = ci.info(ci.config_set("app/shop/port", 82).job_id)
        assert "ci (token gitlab:project_path:shop/values" in str(record) and token not in str(
            record
        )
        refusal(ci, "token_create", name="stays")
        refusal(ci, "user_issuer_set", name="own", issuer="https://own.invalid")
        with pytest.raises(tiebeam.JobFailed, match="cannot add or widen a trust"):
            output(
                ci, "user_modify", username="ci", trusts=[{"issuer": "gitlab", "project_id": 20}]
            )
        cluster.master().kill9()
        assert ci.config_get("app/shop/port") == 82


@pytest.mark.parametrize(
    ("user", "trust", "cause"),
    [
        ("ci", {"issuer": "gitlab", "ref": "main"}, "give `sub`, `project_id` or `repository_id`"),
        ("ci", {"issuer": "gitlab", "sub": "project_path:shop/*"}, "no wildcards"),
        ("ci", TRUST | {"ref": []}, "give `ref` one value"),
        ("ci", TRUST | {"kubernetes.io": {"namespace": "shop"}}, "/kubernetes.io/KEY"),
        ("ci", TRUST | {"issuer": "gitlap"}, "gitlap"),
        ("ci", "gitlab", "each is a map"),
        ("root", TRUST, "root"),
    ],
)
def test_a_trust_that_admits_strangers_or_nobody_is_refused(cluster, shop, user, trust, cause):
    ended = cluster.exec("user_modify", username=user, trusts=[trust])
    assert not ended.ok and cause in ended.description


@pytest.mark.parametrize(
    ("params", "field"),
    [
        ({"issuer": "http://gitlab.invalid", "name": "new"}, "issuer"),
        ({"issuer": "https://another.invalid"}, "issuer"),
        ({"keys": "apiVersion: v1"}, "keys"),
        ({"keys": json.dumps({"keys": [Key().public() | {"d": "private"}]})}, "keys"),
        ({"teams": {"shop": {}}}, "teams"),
        ({"teams": {"exaadm": {"namespace_id": 1}}}, "teams"),
    ],
)
def test_a_wrong_issuer_is_refused(cluster, shop, params, field):
    with pytest.raises(tiebeam.InvalidParameter) as caught:
        cluster.exec("user_issuer_set", {"name": "gitlab"} | params)
    assert caught.value.field == field


def test_an_owner_trusts_only_what_is_the_teams(cluster, gitlab, shop):
    cluster.output("user_issuer_set", name="hidden", issuer="https://hidden.invalid")
    dana = cluster.user("dana", "shop")
    Rule(cluster).turn_on()
    private = {"issuer": "gitlab", "project_id": [20, 99]}
    output(dana, "user_create", username="shop.cart", team="shop", trusts=[private])
    assert token_status(cluster, gitlab.token(cluster, "shop.cart")) == 200
    assert (
        token_status(cluster, gitlab.token(cluster, "shop.cart", project_id=99, namespace_id=8))
        == 401
    )
    with pytest.raises(tiebeam.JobFailed, match="issuer for the team shop"):
        output(dana, "user_modify", username="shop.cart", trusts=[private | {"issuer": "hidden"}])
    refusal(dana, "user_modify", username="ci", trusts=[private])
    assert "approval" in refusal(cluster.client, "user_modify", username="ci", trusts=[private])


def test_a_pipeline_keeps_and_narrows_trusts_and_never_widens_one(cluster, gitlab, shop):
    dana, wide = cluster.user("dana", "shop"), {"issuer": "gitlab", "project_id": [20, 21]}

    def apply(client, **user):
        definition = {"name": "shop", "users": {"shop.cart": {"team": "shop"} | user}}
        return client.exec("cluster_apply", {"definition": definition}, check=False)

    def stored():
        return output(dana, "cluster_export", name="shop")["users"]["shop.cart"].get("trusts")

    apply(dana, trusts=[wide]).check()
    with with_token(cluster, gitlab.token(cluster)) as ci:
        assert apply(ci, trusts=[wide]).ok and apply(ci).ok and stored() == [wide]
        assert apply(ci, trusts=[TRUST]).ok and stored() == [TRUST]
        assert apply(ci, trusts=[wide]).name == "DECLINED"
        assert apply(ci, trusts=[]).ok and stored() is None


def test_no_way_back_brings_back_a_trust_or_an_issuer(cluster, gitlab, shop):
    admin, token = cluster.client, gitlab.token(cluster)
    for job, params in [
        ("user_modify", {"username": "ci", "trusts": []}),
        ("user_issuer_remove", {"name": "gitlab"}),
    ]:
        assert not admin.exec(job, params, confirm_within_s=600, check=False).ok
    assert token_status(cluster, token) == 200
    removed = cluster.exec("user_modify", username="ci", trusts=[]).check().revision
    for job, revision in [("config_undo", removed), ("config_rollback", removed - 1)]:
        assert "stay out" in str(cluster.exec(job, revision=revision))
        assert token_status(cluster, token) == 401
    added = cluster.exec("user_modify", username="ci", trusts=[TRUST]).check().revision
    cluster.output("config_undo", revision=added)
    assert token_status(cluster, token) == 401

    cluster.output("user_modify", username="ci", trusts=[TRUST])
    cluster.exec("config_undo", revision=cluster.exec("user_issuer_remove", name="gitlab").revision)
    assert cluster.client.config_get("sign_on/issuers") == {}
    cluster.output("user_issuer_set", gitlab.settings())
    assert token_status(cluster, token) == 401


@pytest.mark.parametrize("what", ["trust", "issuer"])
def test_only_a_removal_ends_an_open_call(cluster, gitlab, shop, what):
    node, token = cluster.master(), gitlab.token(cluster)
    agent = Agent(node.host, PORT, cluster.ca_file, token)

    def watch():
        waiting = agent.send(
            "GET", f"/v1/kv/shop/port?wait=50s&index={agent.get('shop/port').index}"
        )
        wait_for_watchers(cluster, 1)
        return waiting

    waiting = watch()
    cluster.output("user_modify", username="ci", trusts=[TRUST, TRUST | {"project_id": 21}])
    cluster.output("user_issuer_set", name="gitlab", teams=None)
    cluster.client.config_set("app/shop/port", 81)
    assert waiting.answer().pairs() == [("shop/port", "81")]
    waiting = watch()
    if what == "trust":
        cluster.output("user_modify", username="ci", trusts=[TRUST | {"project_id": 21}])
    else:
        cluster.output("user_issuer_remove", name="gitlab")
    assert waiting.answer().status in (401, 403)


def test_a_watcher_crosses_three_expiries_without_a_failed_login(cluster, gitlab, shop, tmp_path):
    (file := tmp_path / "token").write_text(gitlab.token(cluster, seconds=3))
    variables = variables_without_login(cluster) | {"TIEBEAM_TOKEN_FILE": str(file)}
    client = tiebeam.Client.from_environment(variables)
    values = client.follow_values(["app/shop"])
    assert next(values) == {"port": 80}
    with client, ThreadPoolExecutor() as pool:
        following = pool.submit(next, values)
        until = time.monotonic() + 9
        while time.monotonic() < until:
            replace(file, gitlab.token(cluster, seconds=3))
            time.sleep(0.2)
        replace(file, gitlab.token(cluster))
        cluster.client.config_set("app/shop/port", 81)
        assert following.result(PATIENCE) == {"port": 81}
    assert failed_logins(cluster) == []


def test_the_token_command_runs_again_during_a_wait_for_an_approval(
    cluster, gitlab, shop, tmp_path
):
    rule = Rule(cluster)
    dana = rule.user("dana", "shop", "leads")
    rule.turn_on()
    (file := tmp_path / "token").write_text(gitlab.token(cluster, seconds=4))
    command = {"TIEBEAM_TOKEN_COMMAND": f"cat {shlex.quote(str(file))}"}
    ci = Shell(variables_without_login(cluster) | command | {"PATH": "/usr/bin:/bin"})
    first = file.read_text()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(ci, "config set app/shop/port 81 --wait-for-approval 50s")
        [request] = wait_for("the request", lambda: output(dana, "approval_list"))
        replace(file, gitlab.token(cluster))
        wait_for("the first token's end", lambda: token_status(cluster, first) == 401)
        with pytest.raises(tiebeam.JobFailed, match="you have started the pipeline"):
            grant(dana, request["plan"])
        shown = shell_of(cluster, "lea")(f"approve {request['plan']}", typed="y\n")
        assert "dana has started this pipeline" in shown
        running.result(PATIENCE)
    assert cluster.client.config_get("app/shop/port") == 81
    for line in ("exit 4", "true", "echo two words"):
        assert "TIEBEAM_TOKEN_COMMAND" in ci("status", status=2, TIEBEAM_TOKEN_COMMAND=line)


def test_a_pod_works_while_its_issuer_is_down_and_a_new_node_answers_503(cluster, gitlab, shop):
    assert token_status(cluster, gitlab.token(cluster)) == 200
    gitlab.is_down = True
    cluster.output("user_issuer_set", name="gitlab", teams={"shop": {"namespace_id": [7, 8]}})
    assert token_status(cluster, gitlab.token(cluster)) == 200
    cluster.master().restart()
    cluster.master()
    assert token_status(cluster, gitlab.token(cluster)) == 503
    gitlab.is_down, gitlab.key = False, Key()
    wait_for("the new key", lambda: token_status(cluster, gitlab.token(cluster)) == 200)


def test_500_pods_restart_together(cluster, gitlab, shop):
    node, tokens = cluster.master(), [gitlab.token(cluster) for _ in range(500)]

    def start(token):
        return Agent(node.host, PORT, cluster.ca_file, token).get("shop/port").status

    with ThreadPoolExecutor(50) as pool:
        assert set(pool.map(start, tokens)) == {200}
    assert gitlab.asked == ["/.well-known/openid-configuration", "/keys"]
    wait_for_access_records(cluster)
    logins = [it for it in cluster.client.history() if it.get("audit") == "login"]
    assert 1 <= len([it for it in logins if it["user"] == "ci"]) <= 2


def test_a_freeze_holds_a_pipeline_and_a_restore_keeps_its_trust(cluster, gitlab, shop, tiebeamd):
    freeze = {"name": "sale", "for_s": 600, "paths": ["app/shop"]}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter sale")
    back_up(cluster, tiebeamd)()
    cluster.master()
    with with_token(cluster, gitlab.token(cluster)) as ci:
        assert ci.config_get("app/shop/port") == 80
        with pytest.raises(tiebeam.TiebeamError, match="sale"):
            ci.config_set("app/shop/port", 81)


def test_another_lead_approves_the_plan_of_a_pipeline(cluster, gitlab, shop):
    rule = Rule(cluster)
    lead = rule.user("max", "shop", "leads")
    rule.turn_on()
    with with_token(cluster, gitlab.token(cluster)) as ci:
        ask(ci, planned := plan(ci, "config_set", {"path": "app/shop/port", "value": 81}))
        grant(lead, planned)
        ci.config_set("app/shop/port", 81, plan=planned)


def test_the_undo_of_a_wider_trust_keeps_the_narrower_one(cluster, gitlab, shop):
    wider = cluster.exec("user_modify", username="ci", trusts=[TRUST | {"project_id": [20, 21]}])
    cluster.output("config_undo", revision=wider.revision)
    assert [token_status(cluster, gitlab.token(cluster, project_id=it)) for it in (20, 21)] == [
        200,
        401,
    ]


def test_a_new_key_works_at_once_and_an_empty_set_costs_no_old_one(cluster, gitlab, shop):
    for _ in range(2):
        gitlab.key = Key()
        assert token_status(cluster, token := gitlab.token(cluster)) == 200
    gitlab.key = None
    assert token_status(cluster, Key().sign(claims_for(cluster, gitlab.url))) == 503
    assert token_status(cluster, token) == 200


def test_a_revoked_command_loses_its_cache_and_a_failing_one_keeps_it(
    cluster, gitlab, shop, tmp_path
):
    tokens, cache = tmp_path / "tokens", tmp_path / "cache"
    command = f"head -1 {tokens} && sed -i 1d {tokens}"
    variables = {"TIEBEAM_TOKEN_COMMAND": command, "PATH": "/usr/bin:/bin"}
    ci = Shell(variables_without_login(cluster) | variables)
    start = f"config env app/shop --cache {cache} -- printenv PORT"
    tokens.write_text("".join(f"{gitlab.token(cluster)}\n" for _ in range(200)))
    assert ci(start) == "80\n"
    expired = gitlab.token(cluster, seconds=-1)
    once = f"test ! -e {tmp_path}/ran && touch {tmp_path}/ran && echo {expired}"
    assert ci(start, TIEBEAM_TOKEN_COMMAND=once).endswith("80\n")
    cluster.output("user_modify", username="ci", trusts=[])
    ci(start, status=3)
    assert not cache.exists()


def test_a_second_issuer_with_the_same_name_costs_the_first_no_reads(cluster, gitlab, shop):
    cluster.output("user_issuer_set", name="west", issuer=gitlab.url, keys=key_set(key := Key()))
    cluster.output("user_modify", username="ci", trusts=[TRUST | {"issuer": "west"}])
    assert token_status(cluster, key.sign(claims_for(cluster, gitlab.url))) == 200
    assert gitlab.asked == []
