"""Random teams, members and calls: a user sees or changes something only if a rule allows it.

The model knows the manual's rules, and nothing of how the node keeps them.
"""

import collections
import itertools
from dataclasses import dataclass

import pytest
import tiebeam

from lab.seeds import dice
from teams.company import Person, add_group, issue

TEAMS = ["shop", "shop2"]
# Each has a permit for `app/GROUP`. The last is built in, and so makes no colleagues.
GROUPS = [*TEAMS, "monitor"]
FORBIDDEN, HIDDEN = "forbidden", "hidden"


@dataclass(frozen=True)
class Job:
    user: Person
    # The group's name and how often it had been deleted, or None.
    team: tuple | None
    area: str | None


class World:
    """An area is the NAME of a path `app/NAME`."""

    def __init__(self, cluster):
        self.cluster, self.dice, self.numbers = cluster, dice(), itertools.count(1)
        self.met, self.step = collections.Counter(), 0
        self.lives = dict.fromkeys(TEAMS, 0)
        for group in TEAMS:
            add_group(cluster, group)
        for group in GROUPS:
            issue(cluster, f"group:{group}", "team", paths=[f"app/{group}"])
            cluster.client.config_set(f"app/{group}/by_hand", 0)
        self.members = [Person(cluster, group) for group in TEAMS * 2]
        self.groups = {it: {group} for it, group in zip(self.members, TEAMS * 2, strict=True)}
        self.admin, self.auditor = Person(cluster, "exaadm", "shop"), Person(cluster, "auditor")
        self.loner = Person(cluster)
        issue(cluster, self.loner.username, "team", paths=["app/shop"])
        self.groups |= {self.admin: {"shop"}, self.auditor: set(), self.loner: set()}
        self.jobs, self.waiting, self.schedules = {}, {}, {}
        # The area of each name of a definition. An administrator's name has None.
        self.names = {}
        # The name that has made a schema, by the schema's `maximum`.
        self.makers = {}
        self.values, self.schemas = self.stored()

    def may_change(self, user, area):
        is_personal = (user, area) == (self.loner, "shop")
        return user is self.admin or area in self.groups[user] or is_personal

    def team_of(self, user, area):
        is_shared = user is not self.admin and area in self.groups[user] and area in TEAMS
        return (area, self.lives[area]) if is_shared else None

    def manages(self, user, job):
        teams = [(group, self.lives.get(group)) for group in self.groups[user]]
        return user in (self.admin, job.user) or job.team in teams

    def sees(self, user, job):
        return user is self.auditor or self.manages(user, job)

    def may_confirm(self, user, job):
        """An author who has lost the path counts as anybody else."""
        author = job.user if self.may_change(job.user, job.area) else None
        return self.manages(user, Job(author, job.team, job.area))

    def may_revert(self, user, job):
        return self.may_confirm(user, job) or self.may_change(user, job.area)

    def anybody(self):
        return self.dice.choice([*self.groups, *self.members])

    def area_for(self, user):
        return self.dice.choice([*GROUPS, *sorted(self.groups[user]) * 4, "shop"])

    def stored(self):
        exported = self.cluster.client.exec("cluster_export", volatile=True).output
        values = self.cluster.client.config_get("app", volatile=True)
        return values, exported.get("schemas", {})

    def expect(self, what, outcome, expected):
        self.met[what, expected] += 1
        assert outcome == expected, f"step {self.step}: {what}"

    def call(self, user, name, params, area=None, is_shared=True, **options):
        """Returns the outcome and the result. A call that is not ok must change nothing."""
        print(self.step, user.username, sorted(self.groups[user]), name, params, options)
        values, schemas = self.values, self.schemas
        try:
            result = user.exec(name, params, check=False, **options)
        except tiebeam.Forbidden:
            outcome, result = FORBIDDEN, None
        else:
            outcome = result.name
            team = self.team_of(user, area) if is_shared else None
            self.jobs[result.job_id] = Job(user, team, area)
        self.values, self.schemas = self.stored()
        assert outcome == "OK" or (self.values, self.schemas) == (values, schemas)
        if user is not self.admin:
            for other in GROUPS:
                assert self.may_change(user, other) or self.values[other] == values[other], other
            applied = params.get("definition", {}).get("name")
            for path, schema in schemas.items():
                is_own = applied and self.makers[schema["maximum"]] == applied
                assert is_own or self.schemas.get(path) == schema, path
        return outcome, result

    def set_value(self):
        area, number = self.area_for(user := self.anybody()), next(self.numbers)
        options = {"confirm_within_s": 3600} if len(self.waiting) < 4 else {}
        params = {"path": f"app/{area}/v{number}", "value": number}
        outcome, result = self.call(user, "config_set", params, area, **options)
        self.expect("set", outcome, "OK" if self.may_change(user, area) else FORBIDDEN)
        if result and options:
            self.waiting[result.job_id] = self.jobs[result.job_id]

    def define(self):
        area, number = self.area_for(user := self.anybody()), next(self.numbers)
        # Names come and go, or the administrator would soon have them all.
        name = f"name{self.step // 40 + self.dice.randrange(3)}"
        path, job = f"app/{area}/d{self.dice.randrange(2)}", "cluster_apply"
        job = "cluster_diff" if self.dice.random() < 0.25 else job
        definition = {"name": name, "values": {path: number}}
        if self.dice.random() < 0.4:
            definition["schemas"] = {path: {"maximum": 10**6 + number}}
        schema = self.schemas.get(path)
        if user is self.admin:
            what, expected = "administrator", "OK"
        elif not self.may_change(user, area):
            what, expected = "foreign path", FORBIDDEN
        elif self.names.get(name, area) != area:
            what = "name of a team" if self.names[name] else "name of an administrator"
            expected = FORBIDDEN
        elif "schemas" in definition and schema and self.makers[schema["maximum"]] != name:
            what, expected = "foreign schema", "DECLINED"
        else:
            what, expected = "own definition", "OK"
        is_shared = job == "cluster_apply" or len(self.groups[user]) == 1
        params = {"definition": definition, "prune": True}
        outcome, result = self.call(user, job, params, area, is_shared)
        self.expect(what, outcome, expected)
        if outcome == "OK" and user is not self.admin:
            for change in result.output["changes"]:
                assert f"app/{area}/" in change["path"].replace("~1", "/"), change
        if outcome == "OK" and job == "cluster_apply":
            assert self.values[area][path.rpartition("/")[2]] == number
            self.names[name] = None if user is self.admin else area
            self.makers = {key: None if it == name else it for key, it in self.makers.items()}
            self.makers[10**6 + number] = name

    def set_schema(self):
        path = f"app/{self.dice.choice(TEAMS)}/d0"
        schema = {"maximum": 10**6 + next(self.numbers)}
        self.makers[schema["maximum"]] = None
        self.cluster.output("config_schema_set", path=path, schema=schema)
        self.schemas[path] = schema

    def end_waiting_change(self):
        if not self.waiting:
            return
        user, (job_id, job) = self.anybody(), self.dice.choice(list(self.waiting.items()))
        name, rule = self.dice.choice(
            [("config_confirm", self.may_confirm), ("config_revert", self.may_revert)]
        )
        outcome, _ = self.call(user, name, {"job_id": job_id})
        self.expect(name, outcome, "OK" if rule(user, job) else "FAILED")
        if outcome == "OK":
            del self.waiting[job_id]

    def cancel(self):
        if not self.jobs:
            return
        user, (job_id, job) = self.anybody(), self.dice.choice(list(self.jobs.items())[-20:])
        try:
            outcome = user.cancel(job_id)
        except (tiebeam.Forbidden, tiebeam.UnknownJobId) as error:
            outcome = FORBIDDEN if isinstance(error, tiebeam.Forbidden) else HIDDEN
        refusal = FORBIDDEN if self.sees(user, job) else HIDDEN
        self.expect("cancel", outcome, "too_late" if self.manages(user, job) else refusal)

    def schedule_as_job(self, name):
        """A schedule stays with its first team. Without one it is shared as its next run is."""
        owner, area, team = self.schedules[name]
        return Job(owner, team or self.team_of(owner, area), area)

    def schedule(self):
        area = self.area_for(user := self.anybody())
        if len(self.schedules) < 4 and self.may_change(user, area):
            name, run = f"s{next(self.numbers)}", {"params": {"path": f"app/{area}"}}
            params = run | {"name": name, "cron": "@yearly", "job": "config_get"}
            self.expect("add", self.call(user, "schedule_add", params)[0], "OK")
            self.schedules[name] = user, area, self.team_of(user, area)
        elif self.schedules:
            name = self.dice.choice(list(self.schedules))
            job, verb = self.schedule_as_job(name), self.dice.choice(["pause", "remove"])
            is_owner = user in (self.admin, job.user)
            is_ok = self.call(user, f"schedule_{verb}", {"name": name})[0] == "OK"
            self.expect(verb, is_ok, is_owner or verb == "pause" and self.manages(user, job))
            if is_ok and verb == "remove":
                del self.schedules[name]

    def set_groups(self, user, groups):
        print(self.step, user.username, "is now in", sorted(groups))
        self.groups[user] = set(groups)
        user.set_groups(*groups, *["exaadm"] * (user is self.admin))

    def move_member(self):
        groups = self.dice.sample(GROUPS, self.dice.choice([0, 1, 1, 1, 2]))
        self.set_groups(self.dice.choice(self.members), groups)

    def create_group_again(self):
        group = self.dice.choice(TEAMS)
        members = [user for user, groups in self.groups.items() if group in groups]
        for user in members:
            self.set_groups(user, self.groups[user] - {group})
        self.cluster.output("group_delete", groupname=group)
        add_group(self.cluster, group)
        self.lives[group] += 1
        for user in members:
            self.set_groups(user, self.groups[user] | {group})
            assert user is self.admin or not any(
                permit["to"] == f"group:{group}"
                for permit in user.exec("permit_list", volatile=True).output
            )
        issue(self.cluster, f"group:{group}", "team", paths=[f"app/{group}"])
        self.met["group again", "OK"] += 1

    def check_sight(self):
        for user in self.groups:
            where = f"step {self.step}: {user.username} in {self.groups[user]}"
            visible = {job_id for job_id, job in self.jobs.items() if self.sees(user, job)}
            if user not in (self.admin, self.auditor):
                assert user.listed_jobs() == visible, where
            for job_id in self.dice.sample(list(self.jobs), min(4, len(self.jobs))):
                self.expect("record", user.sees(job_id), job_id in visible)
            schedules = {it for it in self.schedules if self.sees(user, self.schedule_as_job(it))}
            assert user.listed_schedules() == schedules, where
            waiting = {it for it, job in self.waiting.items() if self.may_revert(user, job)}
            assert user.waiting_changes() == waiting | (visible & set(self.waiting)), where


WEIGHTS = {
    World.define: 36,
    World.set_value: 16,
    World.end_waiting_change: 16,
    World.schedule: 12,
    World.cancel: 8,
    World.move_member: 7,
    World.set_schema: 2,
}
MUST_MEET = {
    ("own definition", "OK"),
    ("foreign path", FORBIDDEN),
    ("name of a team", FORBIDDEN),
    ("name of an administrator", FORBIDDEN),
    ("foreign schema", "DECLINED"),
    ("cancel", HIDDEN),
    ("group again", "OK"),
    *itertools.product(["config_confirm", "config_revert"], ["OK", "FAILED"]),
    *itertools.product(["pause", "record"], [True, False]),
}


@pytest.mark.parametrize("steps", [300, pytest.param(1500, marks=pytest.mark.long)])
def test_a_user_sees_and_changes_only_what_a_rule_allows(make_cluster, steps):
    world = World(make_cluster())
    for world.step in range(1, steps + 1):
        [action] = world.dice.choices(list(WEIGHTS), list(WEIGHTS.values()))
        action(world)
        if world.step % 70 == 0:
            world.create_group_again()
        if world.step % (steps // 15) == 0:
            world.check_sight()
    print(world.met)
    assert not MUST_MEET - set(world.met)
