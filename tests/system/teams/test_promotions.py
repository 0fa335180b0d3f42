"""Where `config_promote` and a merged read meet the other features.

The rule's own cases are in `daemon/jobs/src/tests/promotions.rs`.
"""

import json

import pytest
import tiebeam

from lab.approvals import REFUSAL, Rule
from lab.cluster import QUICK_ELECTIONS
from lab.records import wait_for_record
from teams.company import Person, Team, issue


class Shop:
    def __init__(self, team):
        self.team, self.admin = team, team.cluster.client
        self.staging, self.prod = f"{team.path}/staging", f"{team.path}/prod"
        both = {"staging": {"host": "db2", "pool": 1}, "prod": {"host": "db7", "pool": 1}}
        self.admin.config_set(team.path, both)

    def change(self, value=20, key="pool", by=None):
        return (by or self.team.dana).config_set(f"{self.staging}/{key}", value)

    def params(self, change):
        return {"revision": change.revision, "from": self.staging, "to": self.prod}

    def line(self, change, flags="--yes"):
        return f"config promote {change} --from {self.staging} --to {self.prod} {flags}"

    def live(self):
        return self.admin.config_get(self.prod, reveal=True)


@pytest.fixture
def shop(team):
    return Shop(team)


def test_a_member_promotes_a_rename_and_each_side_keeps_its_values(team, other, shop):
    team.dana.config_set(f"{shop.prod}/pw", "of production", secret=True)
    team.dana.config_set(f"{shop.staging}/pw", "of staging", secret=True)
    for old, new in [("host", "hostname"), ("pw", "pass")]:
        team.dana.shell(f"config move {shop.staging}/{old} {shop.staging}/{new} --yes")
        team.dana.shell(shop.line("last"))
    assert shop.live() == {"hostname": "db7", "pass": "of production", "pool": 1}
    job = team.dana.run("config_log", path=shop.prod).output[0]["job"]
    assert team.ci.sees(job) and not other.dana.sees(job)
    other.dana.shell(shop.line(shop.change().revision), 3)
    assert "in place of `last`" in team.ci.shell(shop.line("last"), 1)


def test_the_source_needs_any_permits_and_the_target_only_what_changes(cluster, shop):
    person, params = Person(cluster), shop.params(shop.change())
    issue(cluster, person.username, "config_set", paths=[f"{shop.prod}/pool"])
    for right in ("config_get", "config_log"):
        with pytest.raises(tiebeam.Forbidden):
            person.exec("config_promote", params)
        issue(cluster, person.username, right, paths=[shop.staging])
    person.run("config_promote", **params).check()
    removal = shop.params(shop.admin.config_delete(f"{shop.staging}/pool"))
    forged = shop.params(shop.change("db3", "host")) | {"set": [f"{shop.prod}/pool"]}
    for refused in (removal, forged):
        assert "config_delete" in person.refusal("config_promote", **refused)
    assert shop.live() == {"host": "db7", "pool": 20}


def test_what_happened_knows_both_ends(cluster, team, shop):
    change = shop.change()
    promoted = team.ci.run("config_promote", **shop.params(change)).check()
    wait_for_record(cluster, promoted.job_id)
    said = team.dana.shell(f"what-happened {shop.prod}/pool")
    assert f"promoted from job {change.job_id}" in said
    assert f"job {promoted.job_id}" in team.dana.shell(f"what-happened {change.job_id}")


def test_a_promotion_is_undone_reverted_and_rolled_back(cluster, team, shop):
    before, params = shop.live(), shop.params(shop.change())
    first = team.dana.run("config_promote", **params).check()
    team.dana.run("config_undo", revision=first.revision).check()
    assert shop.live() == before
    waiting = team.dana.exec("config_promote", params, confirm_within_s=600)
    team.ci.run("config_revert", job_id=waiting.job_id).check()
    assert shop.live() == before
    last = team.dana.run("config_promote", **params).check()
    cluster.output("config_rollback", revision=last.revision - 1, path=shop.prod)
    assert shop.live() == before


def test_a_change_that_staging_has_dropped_needs_force(team, shop):
    bad = team.dana.config_set(f"{shop.staging}/pool", 999, confirm_within_s=600)
    team.dana.shell(f"revert {bad.job_id}")
    assert "--force" in team.ci.shell(shop.line(bad.job_id), 1) and shop.live()["pool"] == 1
    team.ci.shell(shop.line(bad.job_id, "--yes --force"))
    assert shop.live()["pool"] == 999


def test_a_likely_secret_needs_its_answer_again(team, shop):
    for key, flag in [("page_token", "--plain"), ("password", "--secret")]:
        change = team.dana.config_set(f"{shop.staging}/{key}", "first", secret=False).job_id
        assert f"{shop.prod}/{key}" in team.ci.shell(shop.line(change), 2)
        team.ci.shell(shop.line(change, f"--yes {flag}"))
    stored = shop.admin.config_get(shop.prod)
    assert (stored["page_token"], list(stored["password"])) == ("first", ["secret"])


def test_unrelated_changes_and_a_retry_disturb_no_plan(team, shop):
    params = shop.params(shop.change())
    plan = team.ci.exec("config_promote", params, dry_run=True).job_id
    shop.change("later", "note")
    waiting = team.dana.config_set(f"{shop.prod}/host", "db8", confirm_within_s=600)
    team.ci.shell(f"apply {plan}")
    team.dana.run("config_confirm", job_id=waiting.job_id).check()
    params = shop.params(shop.change(30))
    jobs = {team.ci.start("config_promote", params, request_id="once") for _ in range(2)}
    assert team.cluster.result(*jobs).ok and shop.live() == {"host": "db8", "pool": 30}


def test_the_next_apply_says_whose_promotion_it_replaces(team, shop, tmp_path):
    (file := tmp_path / "a.json").write_text(json.dumps(team.definition(prod=shop.live())))
    team.ci.shell(f"cluster apply {file} --yes --reason 'git 9'")
    team.dana.shell(shop.line(shop.change().job_id, "--yes --reason 'the sale'"))
    said = team.ci.shell(f"cluster diff {file}", 7)
    assert f"pool: 20 → 1  # set by {team.dana.username} in job " in said and ": the sale" in said
    team.ci.shell(f"cluster apply {file} --yes --reason 'git 10'")
    assert team.dana.run("config_log", path=shop.prod).output[0]["reason"] == "git 10"
    file.write_text(file.read_text().replace("db7", "db8"))
    assert "set by" not in team.ci.shell(f"cluster diff {file}", 7)


def test_a_stranger_learns_neither_author_nor_reason(cluster, team, other, shop):
    checker, definition = Person(cluster), team.definition(prod=shop.live())
    team.ci.run("cluster_apply", definition=definition).check()
    both = {f"{shop.prod}/pool": 5, f"{other.path}/pool": 5}
    cluster.client.exec("config_change", {"set": both}, reason="the merger")
    issue(cluster, checker.username, "cluster_diff", paths=[team.path])
    [line] = checker.run("cluster_diff", definition=definition).output["changes"]
    assert "set_by" not in line
    [line] = team.ci.run("cluster_diff", definition=definition).output["changes"]
    assert (line["set_by"]["user"], line["set_by"]["reason"]) == ("admin", None)


def test_three_hundred_promotions_leave_only_the_value(team, shop):
    before = shop.admin.config_get("")
    for number in [*range(2, 301), 1]:
        team.ci.run("config_promote", **shop.params(shop.change(number))).check()
    assert shop.admin.config_get("") == before


def test_an_approval_goes_by_the_paths_that_change(make_cluster):
    shop = Shop(team := Team(cluster := make_cluster()))
    free, guarded = shop.params(shop.change()), shop.params(shop.change("db3", "host"))
    rule = Rule(cluster).turn_on(free_paths=[f"{shop.prod}/pool"])
    team.ci.run("config_promote", **free).check()
    with pytest.raises(tiebeam.Forbidden, match=REFUSAL):
        team.ci.exec("config_promote", guarded)
    rule.run("config_promote", guarded, by=team.ci)
    assert shop.live() == {"host": "db3", "pool": 20}


@pytest.mark.long
def test_a_new_master_promotes_the_change_of_the_old_one(make_cluster):
    shop = Shop(team := Team(cluster := make_cluster(3, settings=QUICK_ELECTIONS)))
    change = shop.change()
    cluster.master().kill9()
    cluster.master()
    team.ci.shell(shop.line(change.job_id))
    assert shop.live()["pool"] == 20


def test_a_merged_read_takes_a_permit_for_each_path_and_is_not_shared(cluster, team, other, shop):
    base = f"{other.path}/base"
    old = cluster.client.config_set(base, {"pool": 8, "debug": True, "to[0]": 1, "to[1]": 2})
    assert team.dana.refusal("config_get", paths=[base, shop.prod])
    issue(cluster, team.dana.username, "config_get", paths=[base])
    team.dana.config_set(f"{shop.prod}/to[0]", 3)
    team.dana.config_set(f"{shop.prod}/pw", "first", secret=True)
    read = team.dana.run("config_get", paths=[base, shop.prod]).check()
    assert list(read.output.pop("pw")) == ["secret"]
    assert read.output == {"debug": True, "host": "db7", "pool": 1, "to[0]": 3}
    assert not team.ci.sees(read.job_id)
    then = {"paths": [base, shop.prod], "origin": True, "revision": old.revision}
    rows = team.dana.run("config_get", **then).output
    assert {"key": "to[1]", "value": 2, "from": base} in rows
    assert {"key": "pool", "value": 1, "from": shop.prod} in rows
    missing = team.dana.run("config_get", paths=[base, f"{team.path}/prdo"])
    assert not missing.ok and "prdo" in missing.description
    for bad in ({"paths": []}, {"paths": ["a//b"]}, {"paths": [base], "reveal": True}):
        with pytest.raises(tiebeam.InvalidParameter):
            cluster.output("config_get", **bad)
