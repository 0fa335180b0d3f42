"""What members of one group see of each other's jobs, and what they may do with them."""

import json

import pytest
import tiebeam

from lab.answers import ask, missing, wait_for_answer
from lab.approvals import in_hours
from lab.cluster import own_address
from lab.records import wait_for_record
from teams.company import Person, Team, issue
from values.vault import new_password


def change(team, by=None, value=1, **options):
    """Returns the id of a job that has set `port`."""
    return (by or team.ci).config_set(f"{team.path}/port", value, **options).job_id


def add_schedule(team):
    job = {"job": "config_get", "params": {"path": team.path}}
    team.ci.run("schedule_add", name=team.name, cron="@yearly", **job).check()


def events_since(person, cursor):
    return person.call("events", [{"jobs": "all", "since": cursor}, 0])


def test_history_show_events_and_what_happened_agree(cluster, team, other):
    former = Person(cluster, team.name)
    own = change(team, former)
    cursor = cluster.client.event_cursor()
    job = wait_for_record(cluster, change(team, value=2, reason="ticket 4711"))
    former.set_groups()
    shared = team.dana.info(job)["team"]
    assert shared["id"].startswith(f"{team.name}@") and shared["manages"]
    assert team.dana.listed_jobs() == {own, job} and former.listed_jobs() == {own}
    assert "ticket 4711" in team.dana.shell(f"show {job}")
    wait_for_answer(team.dana, job, job, team.ci.username, "ticket 4711")
    for person in (team.dana, other.dana, former):
        views = {
            "history": person.shell("history"),
            "search": list(person.history(text="ticket")),
            "export": person.shell("history export"),
            "events": events_since(person, cursor),
            "what-happened": ask(person, f"{team.path}/port"),
        }
        for name, view in views.items():
            assert bool(missing(str(view), job)) == (person is not team.dana), (name, view)
        assert person.sees(job) == (person is team.dana)


def test_a_colleague_sees_the_jobs_and_events_of_a_member_who_has_left(cluster, team):
    cursor = cluster.client.event_cursor()
    job = wait_for_record(cluster, change(team))
    cluster.output("user_delete", username=team.ci.username)
    assert team.dana.sees(job) and job in team.dana.listed_jobs()
    assert job in [event.get("job") for event in events_since(team.dana, cursor)]


def test_a_group_that_is_created_again_inherits_no_job(cluster, team):
    job = wait_for_record(cluster, change(team))
    for person in (team.ci, team.dana):
        person.set_groups()
    cluster.output("group_delete", groupname=team.name)
    namesake = Team(cluster, team.name)
    new = change(namesake, value=2)
    cluster.master().restart()
    assert not namesake.dana.sees(job) and namesake.dana.listed_jobs() == {new}
    assert team.ci.sees(job)


def test_only_a_permit_of_an_own_group_makes_colleagues(cluster, team):
    path = f"app/beside-{team.name}"
    issue(cluster, team.ci.username, "config_set", paths=[f"{path}/personal"])
    issue(cluster, "group:monitor", "config_set", paths=[f"{path}/built-in"])
    for person in (team.ci, team.dana):
        person.set_groups(team.name, "monitor")
    jobs = [team.ci.config_set(f"{path}/{key}", 1).job_id for key in ("personal", "built-in")]
    jobs += [team.ci.exec("node_list").job_id, change(team, Person(cluster, team.name, "exaadm"))]
    shared = change(team, value=2)
    assert team.dana.listed_jobs() == {shared} and not any(map(team.dana.sees, jobs))


def test_a_job_that_may_show_the_paths_of_two_permits_is_not_shared(team, other):
    def undo():
        changed = team.ci.config_set(f"{team.path}/port", 2)
        assert team.dana.sees(changed.job_id) and not other.dana.sees(changed.job_id)
        return team.ci.exec("config_undo", {"revision": changed.revision}).job_id

    change(team)
    assert team.dana.sees(undo())
    team.ci.set_groups(team.name, other.name)
    job = undo()
    assert not team.dana.sees(job) and not other.dana.sees(job)


def test_a_read_of_devices_is_shared_only_if_one_group_gives_all_permits(cluster, team, other):
    for each in (team, other):
        cluster.output("device_set", devices=each.name, address=own_address())
        issue(cluster, each.holder, "device_status", devices=each.name)
    assert team.dana.sees(team.ci.exec("device_list").job_id)
    team.ci.set_groups(team.name, other.name)
    both = team.ci.exec("device_list")
    assert other.name in str(both.output)
    assert not team.dana.sees(both.job_id) and not other.dana.sees(both.job_id)


def test_a_revealed_secret_reaches_no_colleague(cluster):
    team, password = Team(cluster, reveal=True), new_password()
    cursor = cluster.client.event_cursor()
    jobs = [team.ci.config_set(f"{team.path}/pw", password, secret=True).job_id]
    read = team.ci.exec("config_get", {"path": team.path, "reveal": True})
    assert read.output == {"pw": password}
    jobs.append(read.job_id)
    wait_for_record(cluster, change(team))
    views = [list(team.dana.history()), events_since(team.dana, cursor), ask(team.dana, team.path)]
    views.append(team.dana.shell("history export"))
    for job in jobs:
        views += [team.dana.call(it, [job]) for it in ("job_info", "job_result", "job_file")]
        views.append(team.dana.shell(f"show {job}"))
    assert password not in json.dumps(views)
    assert not list(team.dana.history(text=password))


def test_a_colleague_cancels_and_confirms(team, other):
    params = {"path": f"{team.path}/later", "value": 1}
    deferred = team.ci.start("config_set", params, not_before=in_hours(5))
    waiting = change(team, confirm_within_s=3600)
    with pytest.raises(tiebeam.UnknownJobId):
        other.dana.cancel(deferred)
    for job in ("config_confirm", "config_revert"):
        assert not other.dana.run(job, job_id=waiting).ok
    assert team.dana.cancel(deferred) == "cancelled"
    team.dana.shell(f"confirm {waiting}")
    assert team.stored() == {"port": 1} and not team.dana.waiting_changes()


def test_a_colleague_pauses_a_schedule_and_does_no_more(cluster, team, other):
    add_schedule(team)
    assert (team.dana.listed_schedules(), other.dana.listed_schedules()) == ({team.name}, set())
    assert "there is no schedule" in other.dana.run("schedule_pause", name=team.name).description
    team.dana.shell(f"schedule pause {team.name}")
    paused = cluster.client.config_get(f"schedules/{team.name}")
    assert paused["paused"] and paused["user"] == team.ci.username
    for job in ("schedule_resume", "schedule_remove"):
        assert f"belongs to {team.ci.username}" in team.dana.run(job, name=team.name).description
    for job, more in [
        ("schedule_resume", {"take_over": True}),
        ("schedule_add", {"cron": "@daily", "job": "node_list"}),
    ]:
        try:
            assert not team.dana.run(job, name=team.name, **more).ok
        except (tiebeam.Forbidden, tiebeam.InvalidParameter):
            continue
    assert cluster.client.config_get(f"schedules/{team.name}") == paused
    team.ci.run("schedule_resume", name=team.name).check()


def test_whoever_may_undo_all_paths_reverts_an_administrators_change(cluster, team, other):
    change(team)
    job = change(team, cluster.client, 2, confirm_within_s=3600)
    paths = {f"{team.path}/pool": 1, f"{other.path}/pool": 1}
    wider = cluster.client.config_change(set=paths, confirm_within_s=3600).job_id
    writer = Person(cluster)
    issue(cluster, writer.username, "config_get", "config_set", paths=[team.path])
    assert not writer.waiting_changes() and not writer.run("config_revert", job_id=job).ok
    assert team.dana.waiting_changes() == {job} and not team.dana.sees(job)
    assert job in team.dana.shell("status")
    assert not team.dana.run("config_revert", job_id=wider).ok
    assert "an administrator" in team.dana.run("config_confirm", job_id=job).description
    for _ in range(2):
        team.dana.shell(f"revert {job}")
    assert team.stored() == {"port": 1, "pool": 1}
    cluster.output("config_confirm", job_id=wider)


def test_only_its_own_team_reverts_a_definition_with_a_name(cluster, team, other):
    def apply(by, definition, **options):
        return by.exec("cluster_apply", {"definition": definition}, **options).job_id

    def company(**own):
        values = team.definition(**own)["values"] | other.definition(salary=1)["values"]
        return {"name": f"above-{team.name}", "values": values}

    apply(cluster.client, company(port=1))
    job = apply(cluster.client, company(port=2, pool=2), confirm_within_s=3600)
    refused = team.dana.run("config_revert", job_id=job)
    assert not refused.ok and other.name not in str([refused.description, refused.output])
    cluster.output("config_confirm", job_id=job)
    own = apply(team.ci, team.definition(own=1), confirm_within_s=3600)
    team.dana.shell(f"revert {own}")
    assert team.stored() == {"port": 2, "pool": 2}


def test_the_revert_of_a_secret_also_needs_config_set(cluster):
    team, (old, new) = Team(cluster, may=["config_undo"]), (new_password(), new_password())
    cluster.client.config_set(f"{team.path}/pw", old, secret=True)
    job = cluster.client.config_set(f"{team.path}/pw", new, confirm_within_s=3600).job_id
    assert "config_set" in team.dana.run("config_revert", job_id=job).description
    assert team.stored() == {"pw": new}
    issue(cluster, team.holder, "config_set", paths=[team.path])
    assert old not in str(team.dana.run("config_revert", job_id=job).check().output)
    assert team.stored() == {"pw": old}


def test_each_job_of_the_log_can_be_undone_by_its_id(cluster, team, other):
    change(team)
    job = wait_for_record(cluster, change(team, cluster.client, 2))
    assert job in team.dana.shell(f"config log {team.path}") and not team.dana.sees(job)
    assert "no job" in other.dana.shell(f"config undo {job} --yes", status=2)
    team.dana.shell(f"config undo {job} --yes")
    assert team.stored() == {"port": 1}


def test_an_auditor_gets_the_lists_and_changes_nothing(cluster, team):
    add_schedule(team)
    job = wait_for_record(cluster, change(team, confirm_within_s=3600))
    auditor = Person(cluster, "auditor")
    for name in ("permit_list", "schedule_list", "user_list", "config_log"):
        assert auditor.exec(name).output == cluster.output(name) != []
    for name in ("schedule_pause", "schedule_remove"):
        assert not auditor.run(name, name=team.name).ok
    for name in ("config_confirm", "config_revert"):
        assert not auditor.run(name, job_id=job).ok
    auditor.refusal("permit_revoke", permit=team.permit)
    auditor.refusal("config_get", path=team.path)
    team.dana.refusal("user_list")
    team.ci.run("config_confirm", job_id=job).check()


def test_an_auditors_permit_does_not_narrow_the_log(cluster, team):
    auditor = Person(cluster, "auditor", team.name)
    wait_for_record(cluster, change(team))
    assert auditor.exec("config_log").output == cluster.output("config_log")
    read = auditor.exec("config_log", {"path": team.path, "values": True}).job_id
    assert not team.dana.sees(read), "it may show more than the permit covers"


def test_an_auditor_undoes_and_promotes_as_any_member(cluster, team, other):
    auditor, staging = Person(cluster, "auditor", team.name), f"{team.path}/staging"
    auditor.config_set(f"{team.path}/prod/port", 0)
    job = auditor.config_set(f"{staging}/port", 1).job_id
    auditor.config_set(f"{staging}/port", 2)
    wait_for_record(cluster, change(other))
    auditor.shell("config undo last --yes")
    wait_for_record(cluster, change(other, value=2))
    auditor.shell(f"config promote {job} --from {staging} --to {team.path}/prod --yes")
    assert team.stored() == {"staging": {"port": 1}, "prod": {"port": 1}}
    assert other.stored() == {"port": 2}
