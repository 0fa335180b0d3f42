"""Where locks meet the other features."""

import contextlib
import json
import re
from datetime import UTC, datetime

import pytest
import tiebeam
from playwright.sync_api import expect

from consul.agents import administrator, follower
from lab.answers import ask, assert_names, wait_for_answer
from lab.approvals import Rule, assert_refused
from lab.browser import Profile, button, fill, launcher, row, search, shown_job, visit
from lab.cluster import PATIENCE, wait_for
from lab.restore import back_up
from lab.watchers import Service, metrics, wait_for_watchers
from locks.holders import (
    LOST,
    NOT_FREE,
    SHORTEST_TTL,
    Holder,
    abandon,
    holders,
    lock,
    locker,
    next_fence,
    wait_for_waiters,
)
from teams.company import Team, issue

SETTING = "settings/locks/prefixes"
GAUGES = ["lock_holders", "lock_waiters", "lock_sessions", "lock_bytes"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def prefixes(cluster):
    return cluster.output("settings_list")["locks"]["prefixes"]["value"]


def with_prefixes(*given, **more):
    return {"changes": {"locks": {"prefixes": ["locks/", *given]}} | more}


def revision(cluster):
    return cluster.output("cluster_info")["revision"]


def now():
    return datetime.now(UTC).isoformat()


def test_a_member_has_only_the_locks_of_her_team(cluster):
    ours, theirs = Team(cluster), Team(cluster)
    own, foreign = f"{ours.name}/report", f"{theirs.name}/salaries"
    dana, stranger = ours.dana, theirs.ci.username
    assert "permit" in lock(dana, f"{own} -- true", status=3)
    dana.refusal("lock_holders")
    for team in (ours, theirs):
        issue(cluster, team.holder, "lock", paths=[f"app/locks/{team.name}"])

    with (
        theirs.ci.lock(foreign) as other,
        Holder(ours.ci, f"{own} --ttl {SHORTEST_TTL}") as colleague,
    ):
        fence = colleague.fence()
        for refused in (foreign, f"{theirs.name}/free", f"{ours.name}2/report", "report"):
            said = lock(dana, f"{refused} --wait 0 -- true", status=3)
            assert f"app/locks/{refused}" in said and stranger not in said
        assert ours.ci.username in lock(dana, f"{own} --wait 0 -- true", NOT_FREE)
        assert [it["name"] for it in dana.exec("lock_holders").output] == [own]
        listed = dana.shell("lock holders")
        assert own in listed and "salaries" not in listed

        wait_for_answer(cluster.client, f"lock:{foreign}", stranger, f"fence {other.fence}")
        for about in (f"lock:{own}", own):
            wait_for_answer(dana, about, "is held", ours.ci.username, f"fence {fence}")
        hidden, unused = (ask(dana, f"lock:{it}") for it in (foreign, f"{theirs.name}/free"))
        assert hidden["rows"] == [] and stranger not in str(hidden)
        assert hidden["answers"][0] == unused["answers"][0].replace("/free", "/salaries")
        assert "salaries" not in str([ask(dana), *dana.history()])

        options = {"reason": "it hangs", "check": False}
        hidden, unused = (
            dana.exec("lock_break", {"name": it}, **options) for it in (foreign, "free")
        )
        assert not hidden.ok and hidden.description == unused.description.replace("free", foreign)
        assert [it["state"] for it in holders(cluster.client, foreign)] == ["held"]
        dana.shell(f"lock break {own} --reason 'it hangs'")
        colleague.ends_with(LOST)
    wait_for_answer(ours.ci, f"lock:{own}", "is free", f"broken by {dana.username}")
    assert next_fence(dana, own) > fence


@pytest.mark.long
def test_the_console_lists_breaks_and_explains_a_lock(cluster, shop, name):
    with (
        launcher() as launch,
        contextlib.closing(launch()) as browser,
        contextlib.closing(Profile(browser)) as profile,
        Holder(shop, name) as holder,
    ):
        fence = holder.fence()
        page = profile.open(cluster.nodes[0], "start/lock_holders")
        button(page, "Start").click()
        shown_job(page, "ok")
        expect(row(page, name)).to_contain_text(shop.username)

        visit(page, "start/lock_break")
        fill(page, name=name)
        page.get_by_label("Reason").fill("it hangs")
        button(page, "Preview").click()
        expect(page.locator("main")).to_contain_text(f"these locks from their holders: {name}")
        button(page, "Start").click()
        shown_job(page, "ok")
        holder.ends_with(LOST)

        wait_for_answer(cluster.client, f"lock:{name}", "is free")
        search(page, name)
        for text in (f"fence {fence}", "broken by admin", "took a lock", "no longer holds a lock"):
            expect(page.locator("main")).to_contain_text(text)


def test_what_happened_says_who_held_it_then(cluster, shop, name):
    before = now()
    with shop.lock(name) as first:
        during_first = now()
    between = now()
    with cluster.client.lock(name) as second:
        during_second = now()
    wait_for_answer(cluster.client, f"lock:{name}", "is free", f"fence {second.fence}", "released")

    def said(about, until):
        printed = cluster.cli("what-happened", about, "--until", until).stdout
        answer = ask(cluster.client, about, until=until)["answers"]
        assert re.findall(r"fence \d+", answer[0])[:1] in (
            [],
            re.findall(r"fence \d+", printed)[:1],
        )
        return answer[0]

    for about in (f"lock:{name}", name):
        assert_names(said(about, during_first), f"held by {shop.username}", f"fence {first.fence}")
        assert_names(said(about, between), "free")
        assert_names(said(about, during_second), "held by admin", f"fence {second.fence}")
    assert "No record" in said(f"lock:{name}", before)
    rows = ask(cluster.client, name)["rows"]
    assert [it["what"] for it in rows] == ["lock_taken", "lock_freed"] * 2


def test_the_history_names_the_lock_in_both_records(cluster, name):
    with locker(cluster) as shop, shop.lock(name):
        pass

    def objects():
        found = {
            it.get("audit"): it.get("object") for it in cluster.client.history(user=shop.username)
        }
        return "lock_freed" in found and found

    found = wait_for("the records", objects)
    assert name in found["lock_taken"] and name in found["lock_freed"]


@pytest.mark.long
def test_what_happened_finds_a_long_holder_behind_many_short_ones(cluster, shop, name):
    with shop.lock(name, holders=2) as long:
        for _ in range(60):
            with shop.lock(name, holders=2) as short:
                pass
        wait_for_answer(cluster.client, f"lock:{name}", f"fence {short.fence}", "released")
        answer = ask(cluster.client, f"lock:{name}", since=now())
        assert_names(answer["answers"][0], "is held", f"fence {long.fence}")


@pytest.mark.long
def test_what_happened_has_the_reason_of_a_break(cluster, shop, name):
    with Holder(shop, f"{name} --ttl {SHORTEST_TTL}") as holder:
        holder.fence()
        job = cluster.client.exec("lock_break", {"name": name}, reason="it hangs on web1").job_id
        holder.ends_with(LOST)
    answer = wait_for_answer(cluster.client, f"lock:{name}", "is free", "broken by admin")
    assert_names(str(answer), job, "it hangs on web1")


@pytest.mark.long
def test_no_way_back_changes_the_prefixes(make_cluster):
    cluster, both = make_cluster(), ["locks/", "service/"]
    first = cluster.client.config_set("app/port", 1).revision
    with pytest.raises(tiebeam.TiebeamError, match="lock prefixes"):
        cluster.client.exec("general_settings", with_prefixes("service/"), confirm_within_s=600)
    assert prefixes(cluster) == ["locks/"]

    alone = cluster.exec("general_settings", with_prefixes("service/")).check().revision
    undo = cluster.exec("config_undo", revision=alone)
    assert not undo.ok and SETTING in undo.description
    cluster.client.config_set("app/port", 2)
    rollback = cluster.exec("config_rollback", revision=first, path="").check()
    assert SETTING in str(rollback.warnings)
    assert (cluster.client.config_get("app/port"), prefixes(cluster)) == (1, both)
    for path in ("settings", "settings/locks", SETTING):
        rollback = cluster.exec("config_rollback", revision=first, path=path)
        assert SETTING in str([rollback.warnings, rollback.description])
        assert prefixes(cluster) == both

    login = {"token_ttl_s": 9000}
    mixed = cluster.exec("general_settings", with_prefixes("tfstate/", login=login)).check()
    strict = cluster.exec("config_undo", revision=mixed.revision, strict=True)
    assert not strict.ok and SETTING in strict.description
    assert SETTING in str(cluster.exec("config_undo", revision=mixed.revision).check().warnings)
    assert cluster.client.config_get("settings/login/token_ttl_s", default=None) is None
    assert prefixes(cluster) == ["locks/", "tfstate/"]


@pytest.mark.long
@pytest.mark.parametrize("named", [{}, {"name": "site"}], ids=["whole", "named"])
def test_a_prune_leaves_the_prefixes_and_the_holders(make_cluster, name, named):
    cluster = make_cluster()
    settings = with_prefixes("service/", login={"token_ttl_s": 9000})["changes"]
    cluster.output("cluster_apply", definition=named | {"settings": settings})
    with cluster.client.lock(name):
        exported = cluster.output("cluster_export")
        assert name not in str(exported) and exported["settings"]["locks"] == settings["locks"]
        smaller = named | {"settings": {"jobs": {"deadline_s": 61}}}
        cluster.output("cluster_apply", definition=smaller, prune=True)
        assert cluster.client.config_get("settings/login/token_ttl_s", default=None) is None
        assert prefixes(cluster) == ["locks/", "service/"] and holders(cluster.client, name)
        assert cluster.output("cluster_diff", definition=smaller, prune=True)["changes"] == []


def test_values_and_lock_keys_keep_apart(cluster, shop, name):
    def declined(job, words, **params):
        ended = cluster.exec(job, params)
        assert ended.name == "DECLINED" and words in ended.description, ended

    cluster.client.config_set("app/service/port", 80)
    declined("config_set", "locks.prefixes", path="app/locks/a", value=1)
    declined("config_merge", "locks.prefixes", path="app", value={"locks": {"a": 1}})
    declined("config_move", "locks.prefixes", **{"from": "app/service", "to": "app/locks/a"})
    declined("cluster_apply", "locks.prefixes", definition={"values": {"app/locks/a": 1}})
    declined("general_settings", "it has values", **with_prefixes("service/"))
    with shop.lock(name):
        declined("general_settings", name, changes={"locks": {"prefixes": []}})
    with pytest.raises(tiebeam.InvalidParameter, match="end in `/`"):
        cluster.exec("general_settings", with_prefixes("tfstate"))

    deletion = cluster.client.config_delete("app/service")
    cluster.output("general_settings", with_prefixes("service/"))
    declined("config_undo", "locks.prefixes", revision=deletion.revision)
    cluster.output("general_settings", with_prefixes())
    cluster.output("config_undo", revision=deletion.revision)


@pytest.mark.long
def test_a_freeze_and_the_two_person_rule_stop_no_lock(make_cluster, name):
    cluster = make_cluster()
    shop, agent = locker(cluster), administrator(cluster, cluster.nodes[0])

    def assert_locks_work():
        assert next_fence(shop, name) < next_fence(shop, name)
        assert agent.consul(f"lock locks/{name} echo held") == "held\n"

    cluster.client.config_set("app/port", 1)
    freeze = {"name": "sale", "paths": ["app"], "for_s": 3600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter sale")
    with pytest.raises(tiebeam.TiebeamError, match="sale"):
        cluster.client.config_set("app/port", 2)
    assert_locks_work()
    with Holder(shop, f"{name} --ttl {SHORTEST_TTL}") as holder:
        holder.fence()
        shop.exec("lock_break", {"name": name}, reason="it hangs")
        holder.ends_with(LOST)
    cluster.client.exec("cluster_freeze_remove", {"name": "sale"}, reason="it is over")

    rule = Rule(cluster).turn_on()
    assert_refused(cluster.client, "general_settings", with_prefixes("service/"))
    assert_locks_work()
    with Holder(shop, f"{name} --ttl {SHORTEST_TTL}") as holder:
        holder.fence()
        assert_refused(cluster.client, "lock_break", {"name": name}, reason="it hangs")
        approved = rule.approved("lock_break", {"name": name}, reason="it hangs")
        cluster.client.exec("lock_break", plan=approved)
        holder.ends_with(LOST)


@pytest.mark.long
def test_an_old_plan_breaks_no_later_holder(cluster, shop, name):
    options = {"reason": "it hangs", "check": False}
    with shop.lock(name):
        planned = cluster.client.exec("lock_break", {"name": name}, dry_run=True, **options)
    with shop.lock(name):
        with contextlib.suppress(tiebeam.Conflict):
            assert not cluster.client.exec("lock_break", plan=planned.job_id, check=False).ok
        assert [it["state"] for it in holders(shop, name)] == ["held"]


@pytest.mark.long
def test_a_pipeline_deploys_under_a_lock_with_its_token(cluster, tmp_path):
    team = Team(cluster)
    name, file = f"{team.name}/deploy", tmp_path / "shop.json"
    permit = {"to": team.holder, "may": ["lock"], "paths": [f"app/locks/{team.name}"]}
    cluster.output("cluster_apply", definition={"name": "permits", "permits": [permit]})
    file.write_text(json.dumps(team.definition(port=80)))
    apply = f"/proc/$PPID/exe cluster apply {file} --prune --yes && echo applied; cat"
    with Holder(team.ci, f"{name} --ttl {SHORTEST_TTL}", apply) as deploy:
        deploy.said("applied")
        assert team.stored() == {"port": 80}
        assert [it["user"] for it in holders(team.dana, name)] == [team.ci.username]
        cluster.output("token_revoke", username=team.ci.username, name="own")
        deploy.ends_with(LOST)
    assert next_fence(team.dana, name)


@pytest.mark.long
def test_consul_lock_and_tiebeam_lock_wait_for_each_other(cluster, shop, name):
    agent = administrator(cluster, cluster.nodes[0])
    with shop.lock(name):
        assert "timeout" in agent.consul(f"lock -timeout 1s locks/{name} echo held", status=1)
    session = agent.call("PUT", "/v1/session/create", '{"TTL": "1h"}').json()["ID"]
    key = f"locks/{name}/.lock?flags={0x2DDCCBC058A50C18}"
    agent.put(f"{key}&acquire={session}", "")
    with Holder(shop, name) as waiter:
        wait_for_waiters(cluster, 1)
        assert [it["user"] for it in holders(shop, name)] == ["admin"]
        agent.put(f"{key}&release={session}", "")
        waiter.fence()
        waiter.finish()
    assert agent.consul(f"lock locks/{name} echo held") == "held\n"


@pytest.mark.long
def test_a_lock_and_an_unrelated_change_leave_each_other_alone(cluster, shop, name):
    with Service(cluster, paths=["app"]) as service:
        first = service.set(1).revision
        planned = cluster.client.config_set(service.path, 2, dry_run=True).job_id
        watcher = service.connect().watch(path="app", since=cluster.client.event_cursor())
        wait_for_watchers(cluster, 1)
        next_fence(shop, name)
        with Holder(shop, name) as holder, Holder(shop, name) as waiter:
            wait_for("a holder", lambda: holders(shop, name))
            wait_for_waiters(cluster, 1)
            held = holders(shop, name)
            assert revision(cluster) == first
            change = cluster.client.exec("config_set", plan=planned)
            *events, _cursor = watcher.result()
            assert [it["revision"] for it in events] == [change.revision] == [first + 1]
            cluster.output("config_undo", revision=change.revision)
            cluster.output("config_rollback", revision=change.revision, path="app")
            assert holders(shop, name) == held and name not in str(cluster.client.config_get(""))
            waiter.process.stdin.close()
            holder.finish()
            waiter.finish()


@pytest.mark.long
def test_the_300th_use_leaves_nothing(make_cluster):
    cluster = make_cluster()
    [node], shop = cluster.nodes, locker(cluster)
    agent = administrator(cluster, node)

    def gauges():
        found = metrics(cluster, node)
        return [found[gauge] for gauge in GAUGES]

    first = revision(cluster)
    with shop.lock("report"):
        assert [bool(count) for count in gauges()] == [True, False, True, True]
    for number in range(300):
        with shop.lock("report"), shop.lock(f"night/{number}", holders=2):
            pass
        abandon(shop, f"dead/{number}")
        terms = '{"TTL": "1h", "Behavior": "delete", "LockDelay": "1s"}'
        session = agent.call("PUT", "/v1/session/create", terms).json()["ID"]
        agent.put(f"locks/consul/{number}?acquire={session}", "a value")
        agent.put(f"/v1/session/destroy/{session}", "")
    wait_for("the end of the abandoned locks", lambda: gauges() == [0, 0, 0, 0], pause=1)
    assert agent.pairs("locks/") == {} and agent.get("/v1/session/list").json() == []
    assert cluster.output("lock_holders") == [] and revision(cluster) == first


@pytest.mark.long
def test_holder_and_waiters_outlast_a_failover(make_cluster, name):
    cluster = make_cluster(3)
    with locker(cluster) as shop, contextlib.ExitStack() as stack:
        holder, waiters = stack.enter_context(Holder(shop, f"{name} --ttl 120")), []
        fence = holder.fence()
        for count in range(1, 5):
            waiters.append(stack.enter_context(Holder(shop, name, "echo fence $TIEBEAM_FENCE")))
            wait_for_waiters(cluster, count)
        abandon(shop, "dead")
        master = cluster.master()
        master.kill9()
        wait_for_waiters(cluster, len(waiters))
        assert next_fence(shop, "dead") > fence
        master.start()
        cluster.output("master_change", nids=[follower(cluster).id])
        wait_for_waiters(cluster, len(waiters))
        assert [it["fence"] for it in holders(shop, name)] == [fence]
        holder.finish()
        fences = [fence, *(waiter.fence() for waiter in waiters)]
    assert fences == sorted(set(fences))


@pytest.mark.long
def test_after_a_restore_nothing_is_granted_at_first_and_no_fence_repeats(make_cluster, tiebeamd):
    cluster = make_cluster()
    with locker(cluster) as shop, Holder(shop, "report") as known:
        known.fence()
        restore = back_up(cluster, tiebeamd)
        with Holder(shop, "later") as unknown:
            last = unknown.fence()
            restore()
            for name in ("report", "later", "unused"):
                assert "after a restore" in lock(shop, f"{name} --wait 0 -- true", NOT_FREE)
            assert cluster.output("lock_holders") == []
            known.ends_with(LOST)
            unknown.ends_with(LOST)
        wait_for_answer(cluster.client, "lock:report", "is free", "restore")
        with shop.lock("later", wait=120 + PATIENCE) as held:
            assert held.fence > last
