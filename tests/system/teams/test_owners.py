"""A team adds its own services, freezes and feeds, and approves its own production."""

import json
import re

import pytest
import tiebeam

from lab.answers import wait_for_answer
from lab.approvals import ask, asked_in, grant, in_hours, listed, plan, reject, shell_of
from lab.cluster import PASSWORD, wait_for
from lab.folders import CHECKOUT
from lab.receiver import Receiver
from lab.restore import back_up
from lab.transcript import Terminal
from teams.company import add_group, issue
from teams.owners import Company, output, problems, refusal, with_token


@pytest.fixture
def company(make_cluster):
    return Company(make_cluster())


@pytest.fixture
def shop(company):
    return company.shop


def transcript_of_the_manual():
    """Each command, with who types it."""
    page = (CHECKOUT / "daemon/docs/access.md").read_text()
    block = page.partition("## Set up a team")[2].split("```")[1]
    return re.findall(r"^(\w*)\$ +(tiebeam .*)", block, re.MULTILINE)


def test_the_transcript_of_the_manual_with_two_teams(make_cluster, tmp_path):
    cluster = make_cluster(3)
    add_group(cluster, "leads")
    teams = {"shop": {}, "chat": {"shop": "chat", "lea": "max", "dana": "kim"}}

    def renamed(text, names):
        return re.sub(r"\b(shop|lea|dana)\b", lambda it: names.get(it[0], it[0]), text)

    for team, names in teams.items():
        for who, line in transcript_of_the_manual():
            if not who:
                Terminal(cluster.cli_environment())(renamed(line, names))
        for user in ("dana", "lea"):
            cluster.output("user_passwd", username=renamed(user, names), password=PASSWORD)
        cluster.client.config_set(f"app/{team}/prod/workers", 4)
    cluster.cli("general", "settings", "--changes", "{approvals: {group: leads}}")
    administered = cluster.client.config_set("app/last", 1, dry_run=True).job_id

    for team, names in teams.items():
        request, shown = "11.71", {}
        for who, line in transcript_of_the_manual():
            if not who:
                continue
            who, line = renamed(who, names), renamed(line, names).replace("11.71", request)
            status = 3 if "config set" in line else 0
            terminal = Terminal(cluster.cli_environment(who), who)
            with terminal.typing(line.partition(" > ")[0], status) as screen:
                if " approve " in line:
                    other = cluster.connect("max" if who == "lea" else "lea")
                    assert listed(other) == {}
                    screen.answer("Approve this? [y/N] ", "y")
                screen.end()
            shown[" ".join(line.split()[1:3])] = screen.text
            request = asked_in(screen.text) if status else request
        token = re.search(r'token: "?([^"\s]+)', shown["token create"])[1]
        with with_token(cluster, token) as cart:
            assert cart.config_get(f"app/{team}/prod") == {"workers": 12}
            refusal(cart, "config_get", path=f"app/{team}")
        assert f"{team}.cart" in shown["cluster export"]
        assert not any(f"{it}.cart" in shown["cluster export"] for it in set(teams) - {team})
    later = [it for it in cluster.client.history() if it.get("user") == "admin" and "job" in it]
    assert max(later, key=lambda it: int(it["job"].split(".")[1]))["job"] == administered


def test_a_lead_decides_only_within_her_permit(company, shop):
    planned = plan(shop.dana, "config_set", {"path": f"{shop.prod}/workers", "value": 12})
    with pytest.raises(tiebeam.UnknownJobId):
        grant(shop.lead, planned)
    ask(shop.dana, planned)
    assert list(listed(shop.lead)) == list(listed(company.rule.lea)) == [planned]
    assert listed(company.shop2.lead) == {}
    for decide in (grant, reject):
        with pytest.raises(tiebeam.UnknownJobId):
            decide(company.shop2.lead, planned)
    grant(shop.lead, planned)
    shop.dana.config_set(f"{shop.prod}/workers", 12, plan=planned)

    # Its diff is within the team, but its parameters show another team's value.
    admin = company.cluster.client
    both = {"shop": {"prod": {"workers": 13}}, "shop2": {"prod": {"workers": 4}}}
    wide = plan(admin, "config_merge", {"path": "app", "value": both})
    narrow = plan(admin, "config_set", {"path": f"{shop.prod}/workers", "value": 13})
    for it in (wide, narrow):
        ask(admin, it)
    assert list(listed(shop.lead)) == [narrow]
    with pytest.raises(tiebeam.UnknownJobId):
        shop.lead.info(wide)
    assert "workers" in shell_of(company.cluster, "lead-shop")(f"approve {narrow}", typed="y\n")


def test_the_issuer_of_a_revoked_token_cannot_approve_its_plan(company, shop):
    rule = company.rule
    rule.user("ci", "shop")
    both = rule.user("both", "exaadm", "leads", "shop")
    token = rule.run("token_create", username="ci", name="git", by=both).output["token"]
    with with_token(company.cluster, token) as ci:
        planned = plan(ci, "config_set", {"path": f"{shop.prod}/workers", "value": 12})
        ask(ci, planned)
    output(both, "token_revoke", username="ci", name="git")
    rule.run("user_modify", username="both", group="shop", additional_groups=["leads"])
    with pytest.raises(tiebeam.TiebeamError, match="you have issued the token"):
        grant(company.cluster.connect("both"), planned)
    grant(shop.lead, planned)


def test_the_way_back_in_staging_is_as_free_as_the_change(company, shop, tmp_path):
    shop.shell(f"config set {shop.staging}/workers 8")
    shop.shell("config undo last --yes")
    assert shop.dana.config_get(f"{shop.staging}/workers") == 4

    def apply(status, **values):
        values = {f"{shop.path}/{name}": {"workers": count} for name, count in values.items()}
        schemas = {shop.staging: {"type": "object"}}
        definition = {"name": "shop", "values": values, "schemas": schemas}
        (file := tmp_path / "shop.yaml").write_text(json.dumps(definition))
        return shop.shell(f"cluster apply {file} --yes", status=status)

    apply(0, staging=5)
    apply(0, staging=6, prod=4)
    request = asked_in(apply(3, staging=7, prod=5))
    assert shop.dana.config_get(shop.path) == {"staging": {"workers": 6}, "prod": {"workers": 4}}
    grant(shop.lead, request)
    apply(0, staging=7, prod=5)
    assert "tiebeam approve" in shop.shell("config undo last --yes", status=3)
    refusal(company.shop2.dana, "config_set", path=f"{shop.staging}/workers", value=1)


@pytest.mark.parametrize("command", ["config set PATH 12", "exec config_set path: PATH value: 12"])
def test_a_refused_command_asks_once_and_then_applies_the_approved_plan(shop, command):
    line = command.replace("PATH", f"{shop.prod}/workers")
    first, second = (asked_in(shop.shell(line, status=3)) for _ in range(2))
    assert [first] == [second] == list(listed(shop.lead))
    shop.shell(f"{line} --wait-for-approval 1s", status=5)
    grant(shop.lead, first)
    shop.shell(line)
    assert shop.dana.config_get(f"{shop.prod}/workers") == 12


def test_a_missing_right_is_named_before_an_approval(shop):
    for line in ("token create admin/new", "config set app/shop2/prod/workers 1"):
        assert "approv" not in shop.shell(line, status=3)
    assert "only root and exaadm" in refusal(shop.dana, "token_create", username="admin", name="x")
    assert listed(shop.lead) == {}


def test_a_service_user_changes_only_exempt_paths(company, shop):
    cart = shop.service(may=["config_get", "config_set"])
    job = cart.config_set(f"{shop.staging}/workers", 5).job_id
    assert shop.lead.info(job)["user"] == "shop.cart"
    change = {"path": f"{shop.prod}/workers", "value": 5}
    assert "nobody can approve" in refusal(cart, "config_set", **change)
    planned = plan(cart, "config_set", change)
    for decide, client in ((ask, cart), (grant, company.rule.lea)):
        with pytest.raises(tiebeam.TiebeamError, match="nobody can approve"):
            decide(client, planned)
    with pytest.raises(tiebeam.Forbidden):
        cart.start("config_get", {"path": shop.path}, not_before=in_hours(1))
    refusal(
        cart, "schedule_add", name="s", cron="@daily", job="config_get", params={"path": shop.path}
    )
    refusal(cart, "token_create", name="second")


def test_a_service_user_never_outgrows_its_team_or_becomes_a_person(company, shop):
    cart, rule = shop.service(reveal=True), company.rule
    within = {"to": "shop.cart", "may": ["config_get"], "paths": [shop.prod]}
    for wider in ({"paths": ["app/shop2"]}, {"may": ["config_diff"]}, {"free": True}):
        assert "must contain" in refusal(shop.dana, "permit_issue", **within | wider)
    for job, params in [
        ("user_modify", {"additional_groups": ["exaadm"]}),
        ("user_modify", {"group": "exaadm"}),
        ("user_passwd", {"password": PASSWORD}),
    ]:
        refusal(shop.dana, job, username="shop.cart", **params)
        with pytest.raises(tiebeam.JobFailed):
            rule.run(job, params, username="shop.cart")

    output(company.cluster.client, "permit_revoke", permit=shop.permit)
    rule.run("permit_issue", to="group:shop", may=["team", "owner"], paths=[shop.path])
    refusal(cart, "config_get", path=shop.prod)
    assert "allow nothing" in shop.shell("permit list")
    rule.run("permit_issue", to="group:shop", may=["team"], paths=[shop.path], reveal=True)
    assert cart.config_get(shop.prod) == {"workers": 4}


def test_a_leavers_token_keeps_working_and_is_a_problem_until_it_is_revoked(company, shop):
    cart, admin = shop.service(), company.cluster.client
    company.shop2.service()
    shop.dana.config_set(f"{shop.staging}/password", "correct-horse-9", secret=True)
    shop.dana.config_get(f"{shop.staging}/password", reveal=True)

    def warnings():
        return str(admin.exec("user_delete", {"username": "dana-shop"}, dry_run=True).warnings)

    wait_for("the revealed secret", lambda: f"{shop.staging}/password" in warnings())
    assert "servers of shop.cart" in warnings() and "shop.cart" not in problems(admin)
    company.remove("dana-shop")
    wait_for("the problem", lambda: "shop.cart/servers" in problems(admin))
    assert "shop2.cart" not in problems(admin) and "shop.cart" not in problems(company.shop2.dana)
    assert cart.config_get(shop.prod) == {"workers": 4}
    assert "dana-shop knows shop.cart/servers" in shell_of(company.cluster, "lead-shop")(
        "token list"
    )
    output(shop.lead, "token_revoke", username="shop.cart", name="servers")
    wait_for("no problem", lambda: "API tokens" not in problems(admin))


def test_a_leaver_neither_keeps_nor_reverts_her_change_and_the_team_keeps_her_schedule(
    company, shop
):
    waiting = shop.dana.config_set(f"{shop.staging}/workers", 5, confirm_within_s=3600).job_id
    schedule = {"name": "nightly", "cron": "@yearly", "job": "config_get"}
    company.rule.run("schedule_add", schedule, params={"path": shop.path}, by=shop.dana)
    company.remove("dana-shop")
    dana = company.cluster.connect("dana-shop")
    for job in ("config_confirm", "config_revert"):
        assert not dana.exec(job, {"job_id": waiting}, check=False).ok
    assert [row["name"] for row in output(shop.lead, "schedule_list")] == ["nightly"]
    assert output(company.shop2.lead, "schedule_list") == []
    output(shop.lead, "config_revert", job_id=waiting)


def test_a_revocation_pauses_only_the_schedules_of_that_token(make_cluster):
    cluster = make_cluster()
    for name in ("old", "new"):
        with with_token(cluster, cluster.output("token_create", name=name)["token"]) as client:
            output(client, "schedule_add", name=f"by-{name}", cron="@yearly", job="node_list")
    cluster.output("schedule_add", name="by-hand", cron="@yearly", job="node_list")
    assert "by-old" in cluster.cli("token", "revoke", "admin/old", "--cancel-jobs").stderr
    assert [it["name"] for it in cluster.output("schedule_list") if it["paused"]] == ["by-old"]
    wait_for("the problem", lambda: "by-old" in problems(cluster.client))
    cluster.output("schedule_pause", name="by-old")
    wait_for("no problem", lambda: "revoked token" not in problems(cluster.client))


def test_a_call_adds_or_removes_one_group_and_ids_are_picked(make_cluster):
    cluster = make_cluster()
    for line in ("group create shop", "group create leads 3300", "group create oncall"):
        cluster.cli(*line.split())
    cluster.cli("user", "create", "lea", "--group", "exausers", "--additional-groups", "shop")
    cluster.cli("user", "create", "max", "1007", "shop")
    cluster.cli("user", "modify", "lea", "--add-groups", "[leads, oncall, shop]")
    cluster.cli("user", "modify", "lea", "--remove-groups", "oncall")
    users = cluster.output("user_list")
    assert users["lea"]["additional_groups"] == ["shop", "leads"] and users["max"]["id"] == 1007
    assert 10**9 <= users["lea"]["id"] < 2 * 10**9
    definition = {"name": "people", "users": {"lea": {"group": "shop"}}, "groups": {"shop": {}}}
    cluster.output("cluster_apply", definition=definition)
    assert cluster.output("user_info", username="lea")["id"] == users["lea"]["id"]
    params = {"username": "kim", "group": "shop", "password": PASSWORD}
    cluster.client.exec("user_create", params, plan=plan(cluster.client, "user_create", params))


def test_an_export_applies_without_a_change_and_manages_service_users(company, shop, tmp_path):
    cart = shop.service()
    company.shop2.service()
    shop.dana.config_set(f"{shop.staging}/password", "correct-horse-9", secret=True)
    exported = output(shop.dana, "cluster_export", name="shop")
    assert "correct-horse-9" not in str(exported) and "shop2" not in str(exported)
    assert exported["users"] == {"shop.cart": {"team": "shop"}}
    (file := tmp_path / "shop.yaml").write_text(json.dumps(exported))
    shop.shell(f"cluster diff {file} --prune")
    shop.shell(f"cluster apply {file} --prune --yes")
    assert cart.config_get(shop.prod) == {"workers": 4}

    exported["users"] = {"shop.till": {"team": "shop"}}
    exported["permits"] = [{"to": "shop.till", "may": ["config_get"], "paths": [shop.prod]}]
    file.write_text(json.dumps(exported))
    shop.shell(f"cluster apply {file} --prune --yes")
    assert list(output(shop.dana, "user_list")) == ["shop.till"]
    for section, entries in [
        ("users", {"shop2.till": {"team": "shop2"}}),
        ("users", {"mallory": {"group": "exaadm"}}),
        ("permits", [{"to": "dana-shop", "may": ["config_get"], "paths": [shop.prod]}]),
    ]:
        refusal(shop.dana, "cluster_diff", definition=exported | {section: entries})

    whole = company.cluster.output("cluster_export")
    assert "shop.till" not in str(whole)
    assert company.cluster.output("cluster_diff", definition=whole, prune=True)["changes"] == []


def test_an_owner_has_only_the_teams_freezes(company, shop):
    sale, why = {"name": "sale", "for_s": 3600}, {"reason": "winter sale"}
    cart = shop.service(may=["config_set"])
    for wider in ({"paths": ["app/shop2"]}, {"jobs": ["config_set"]}):
        with pytest.raises(tiebeam.Forbidden):
            shop.dana.exec("cluster_freeze_add", sale | wider, **why)
    shop.dana.exec("cluster_freeze_add", sale | {"paths": [shop.staging]}, **why)
    with pytest.raises(tiebeam.TiebeamError, match="sale"):
        cart.config_set(f"{shop.staging}/workers", 5)
    stranger = company.shop2.dana
    stranger.config_set(f"{company.shop2.staging}/workers", 5)
    assert output(stranger, "cluster_freeze_list") == []
    with pytest.raises(tiebeam.Forbidden):
        stranger.exec("cluster_freeze_add", sale | {"paths": ["app/shop2"]}, **why)
    shop.lead.exec("cluster_freeze_override", sale, **why)
    shop.lead.config_set(f"{shop.staging}/workers", 6)
    shop.lead.exec("cluster_freeze_remove", {"name": "sale"}, **why)
    cart.config_set(f"{shop.staging}/workers", 7)


def test_a_teams_feed_has_only_its_jobs_and_pauses_when_its_author_leaves(company, shop, tmp_path):
    with Receiver(tmp_path) as receiver:
        feed = {"name": "shop", "to": receiver.url}
        feed["authority"] = (tmp_path / "authority.pem").read_text()
        with pytest.raises(tiebeam.InvalidParameter, match="feeds.team_hosts"):
            output(shop.dana, "feed_set", **feed)
        hosts = [receiver.url.split("/")[2]]
        company.rule.run("general_settings", changes={"feeds": {"team_hosts": hosts}})
        output(shop.dana, "feed_set", **feed)
        foreign = company.shop2.dana.config_set(f"{company.shop2.staging}/workers", 5).job_id
        planned = plan(shop.dana, "config_set", {"path": f"{shop.prod}/workers", "value": 12})
        receiver.about(ask(shop.dana, planned).job_id)
        assert foreign not in receiver.jobs() and "shop2" not in str(receiver.taken())
        assert output(company.shop2.dana, "feed_list") == []

        company.remove("dana-shop")
        missed = shop.lead.config_set(f"{shop.staging}/workers", 5).job_id
        wait_for("the problem", lambda: "author has left" in problems(company.cluster.client))
        assert missed not in receiver.jobs()
        output(shop.lead, "feed_set", **feed)
        receiver.about(missed)


def test_a_share_binds_the_team_and_its_service_users_and_no_other_team(make_cluster):
    company = Company(make_cluster(), bytes_max=2000)
    shop, shop2 = company.shop, company.shop2
    for client in (shop.dana, shop.service(may=["config_set"])):
        with pytest.raises(tiebeam.JobFailed, match="2000"):
            client.config_set(f"{shop.staging}/text", "word " * 500)
    assert output(shop2.dana, "permit_list")[0]["bytes_max"] == 4 << 20
    shop2.dana.config_set(f"{shop2.staging}/text", "word " * 500)
    with pytest.raises(tiebeam.JobFailed, match="its share is 18750"):
        shop2.dana.config_set(f"{shop2.staging}/many", {f"k{it}": it for it in range(18_750)})


def test_the_history_explains_a_service_user_and_an_undo_takes_it_back(company, shop):
    created = shop.dana.exec("user_create", {"username": "shop.cart", "team": "shop"})
    wait_for_answer(company.cluster.client, "user:shop.cart", "dana-shop", created.job_id)
    assert shop.lead.info(created.job_id)["name"] == "user_create"
    company.rule.run("config_undo", revision=created.revision)
    assert output(shop.dana, "user_list") == {}


def test_a_restore_keeps_service_users(company, shop, tiebeamd):
    cart = shop.service()
    back_up(company.cluster, tiebeamd)()
    company.cluster.master()
    assert cart.config_get(shop.prod) == {"workers": 4}
    refusal(cart, "config_get", path="app/shop2")
    assert list(output(company.cluster.connect("dana-shop"), "user_list")) == ["shop.cart"]


@pytest.mark.long
def test_three_hundred_services_leave_nothing_behind(company, shop):
    before = company.cluster.output("cluster_export"), company.cluster.output("permit_list")
    for number in range(300):
        shop.service(f"s{number}").close()
        output(shop.dana, "user_delete", username=f"shop.s{number}")
    assert (
        company.cluster.output("cluster_export"),
        company.cluster.output("permit_list"),
    ) == before
    assert company.cluster.output("token_list") == []
    for number in range(100):
        output(shop.dana, "user_create", username=f"shop.s{number}", team="shop")
    with pytest.raises(tiebeam.JobFailed, match="100 service users"):
        shop.service()
    company.shop2.service().close()


def test_a_permit_for_team_has_no_owner(make_cluster):
    cluster = make_cluster()
    add_group(cluster, "shop")
    issue(cluster, "group:shop", "team", paths=["app/shop"])
    refusal(cluster.user("dana", "shop"), "user_create", username="shop.cart", team="shop")
    for holder in ("dana", "group:exausers"):
        with pytest.raises(tiebeam.InvalidParameter, match="group that is not built in"):
            issue(cluster, holder, "owner", paths=["app/shop"])


def test_a_share_leaves_out_what_the_team_only_reads(make_cluster):
    company = Company(make_cluster(), bytes_max=2000)
    shop, rule = company.shop, company.rule
    rule.run("config_set", path="app/common/text", value="word " * 500)
    rule.run("permit_issue", to="group:shop", may=["config_get"], paths=["app/common"])
    shop.dana.config_set(f"{shop.staging}/text", "word")

    small = {"may": ["config_set"], "paths": ["app/shop2/staging/notes"]}
    rule.run("permit_issue", small, to="group:shop", bytes_max=100)
    cart = shop.service()
    output(shop.dana, "permit_issue", to="shop.cart", **small)
    with pytest.raises(tiebeam.JobFailed, match="is 100"):
        cart.config_set("app/shop2/staging/notes", "word " * 50)


def test_a_free_permit_exempts_only_its_jobs_and_only_while_it_lasts(company, shop):
    admin, workers = company.cluster.client, f"{shop.prod}/workers"
    with company.rule.free_permit("config_set", paths=[shop.prod]):
        deletion = plan(admin, "config_delete", {"path": workers})
        assert not admin.info(deletion)["open_plan"]["free"]
    merge = {"path": shop.path, "value": {"prod": {"workers": 5}}}
    with company.rule.free_permit("config_merge", paths=[shop.prod]):
        options = {"plan": plan(admin, "config_merge", merge), "not_before": in_hours(2 / 3600)}
        deferred = admin.start("config_merge", merge, **options)
    assert "ask for one" in company.cluster.result(deferred).description


def test_a_service_user_cannot_compare_the_cluster_for_a_team_that_cannot(company):
    company.rule.run("permit_issue", to="group:shop", may=["team"], paths=["app"])
    company.shop.service()
    refusal(company.shop.dana, "permit_issue", to="shop.cart", may=["cluster_diff"], paths=["app"])


def test_a_team_is_deleted_only_without_its_freezes(make_cluster):
    cluster = make_cluster()
    add_group(cluster, "shop")
    issue(cluster, "group:shop", "team", "owner", paths=["app/shop"])
    cluster.client.config_set("app/shop/port", 80)
    sale, why = {"name": "sale", "for_s": 60}, {"reason": "winter sale"}
    cluster.user("dana", "shop").exec("cluster_freeze_add", sale | {"paths": ["app/shop"]}, **why)
    cluster.client.exec("cluster_freeze_add", sale, **why)
    cluster.output("user_delete", username="dana")
    assert "sale" in cluster.exec("group_delete", groupname="shop").description
    cluster.client.exec("cluster_freeze_remove", {"name": "sale"}, **why)
    cluster.output("group_delete", groupname="shop")


def test_a_teams_prune_leaves_the_permit_of_a_person_with_a_services_name(make_cluster):
    cluster = make_cluster()
    add_group(cluster, "shop")
    issue(cluster, "group:shop", "team", "owner", paths=["app/shop"])
    dana = cluster.user("dana", "shop")
    permit = {"to": "shop.ci", "may": ["config_get"], "paths": ["app/shop"]}
    definition = {"name": "shop", "users": {"shop.ci": {"team": "shop"}}, "permits": [permit]}
    output(dana, "cluster_apply", definition=definition)
    output(dana, "user_delete", username="shop.ci")
    ci = cluster.user("shop.ci", "exausers")
    cluster.output("permit_issue", permit)
    output(dana, "cluster_apply", definition={"name": "shop"}, prune=True)
    assert len(output(ci, "permit_list")) == 1


def test_a_lead_does_not_approve_the_return_of_a_person_with_a_services_name(company, shop):
    company.rule.user("shop.boss", "exaadm")
    deleted = company.rule.run("user_delete", username="shop.boss")
    admin = company.cluster.client
    ask(admin, plan(admin, "config_undo", {"revision": deleted.revision}))
    assert listed(shop.lead) == {}
