"""Random owners, service users, requests, undos and departures under the two-person rule.

The model knows which person sits behind each call. The cluster sees only logins.
"""

import collections
import itertools
from dataclasses import dataclass

import pytest
import tiebeam

from lab.approvals import Rule, ask, grant, plan
from lab.cluster import wait_for
from lab.seeds import dice
from teams.company import add_group
from teams.owners import output, problems, with_token

TEAMS = ["shop", "shop2"]
PLACES = [f"app/{team}/{place}" for team in TEAMS for place in ("staging", "prod")]
EXEMPT = PLACES[::2]


@dataclass(eq=False)
class Human:
    name: str
    client: tiebeam.Client
    team: str | None


@dataclass(eq=False)
class Token:
    user: str
    name: str
    client: tiebeam.Client
    issuer: Human
    # An owner can copy a token from the team's servers.
    shown_to: set

    @property
    def team(self):
        return self.user.partition(".")[0]


def succeeds(call, *arguments, **options):
    try:
        return call(*arguments, **options)
    except (tiebeam.Forbidden, tiebeam.UnknownJobId, tiebeam.JobFailed, tiebeam.InvalidParameter):
        return None


class World:
    def __init__(self, cluster):
        self.cluster, self.rule, self.dice = cluster, Rule(cluster), dice()
        self.numbers, self.met = itertools.count(1), collections.Counter()
        # The paths for which each team has a permit now, and the permit's number.
        self.permits, self.humans, self.tokens, self.revisions = {}, [], [], []
        for team in TEAMS:
            add_group(cluster, team)
            self.give_permit(team, f"app/{team}")
            for number, groups in enumerate([["leads"], ["leads"], []]):
                name = f"{team}-{number}"
                self.humans.append(Human(name, self.rule.user(name, team, *groups), team))
        for place in PLACES:
            cluster.client.config_set(f"{place}/workers", 0)
        self.rule.turn_on(free_paths=EXEMPT)

    def give_permit(self, team, path):
        permit = {"to": f"group:{team}", "may": ["team", "owner"], "paths": [path]}
        self.permits[team] = path, self.rule.run("permit_issue", permit).output["permit"]

    def team_may(self, team, place):
        return team is not None and f"{place}/".startswith(f"{self.permits[team][0]}/")

    def values(self):
        return {it: self.cluster.client.config_get(it, volatile=True) for it in PLACES}

    def actor(self):
        """A person, a login that they know, and that login's team."""
        human = self.dice.choice(self.humans)
        tokens = [it for it in self.tokens if human in it.shown_to]
        login = self.dice.choice(tokens) if tokens and self.dice.random() < 0.5 else human
        return human, login

    def attempt(self, job, params, human, login):
        """Tries it alone, and then with each approver, of whom this person comes first."""
        before, approver = self.values(), None
        result = succeeds(login.client.exec, job, params)
        if not result and (planned := succeeds(plan, login.client, job, params)):
            succeeds(ask, login.client, planned)
            people = [human, *self.dice.sample(self.humans, len(self.humans))]
            approver = next((it for it in people if succeeds(grant, it.client, planned)), None)
            result = succeeds(login.client.exec, job, params, plan=planned)
        changed = [place for place, value in self.values().items() if value != before[place]]
        for place in changed:
            what = f"{human.name} has changed {place} as {login.name}"
            assert self.team_may(login.team, place), what
            if place not in EXEMPT:
                assert approver not in (None, human), f"{what}, without a second person"
                assert self.team_may(approver.team, place), f"{approver.name} approves {place}"
        kind = "token" if isinstance(login, Token) else "person" if login.team else "leaver"
        how = "refused" if not changed else "approved" if approver else "exempt"
        self.met[job, kind, how] += 1
        if changed:
            self.revisions.append((result.revision, login.team))

    def change(self):
        human, login = self.actor()
        place = self.dice.choice(PLACES + [it for it in PLACES if f"/{login.team}/" in it] * 3)
        change = {"path": f"{place}/workers", "value": next(self.numbers)}
        self.attempt("config_set", change, human, login)

    def undo(self):
        human, login = self.actor()
        own = [it for it in self.revisions if it[1] == login.team][-1:]
        if self.revisions:
            revision, _ = self.dice.choice(self.revisions[-2:] + own * 4)
            self.attempt("config_undo", {"revision": revision}, human, login)

    def read(self):
        (_, login), place = self.actor(), self.dice.choice(PLACES)
        is_read = succeeds(login.client.config_get, place) is not None
        assert not is_read or self.team_may(login.team, place), f"{login.name} reads {place}"
        self.met["read", is_read] += 1

    def add_service(self):
        human = self.dice.choice(self.humans)
        team = self.dice.choice([*TEAMS, *[human.team or "shop"] * 4])
        user = f"{team}.s{next(self.numbers)}"
        is_made = succeeds(human.client.exec, "user_create", {"username": user, "team": team})
        assert bool(is_made) == (human.team == team), f"{human.name} creates {user}"
        if not is_made:
            return
        for path in ("app", *(f"app/{it}" for it in TEAMS), f"app/{team}/staging"):
            permit = {"to": user, "may": ["team"], "paths": [path]}
            is_issued = succeeds(human.client.exec, "permit_issue", permit)
            assert bool(is_issued) == self.team_may(team, path), permit
        token = output(human.client, "token_create", username=user, name="t")["token"]
        shown = {it for it in self.humans if it.team == team}
        self.tokens.append(Token(user, f"{user}/t", with_token(self.cluster, token), human, shown))

    def delete_service(self, token=None):
        owners = [it for it in self.humans if it.team]
        token = token or self.dice.choice([None, *self.tokens])
        if owner := next((it for it in owners if token and it.team == token.team), None):
            output(owner.client, "user_delete", username=token.user)
            self.tokens.remove(token)
            token.client.close()

    def set_team(self, human, team):
        self.rule.run("user_modify", username=human.name, group=team or "exausers")
        human.team, human.client = team, self.cluster.connect(human.name)

    def leave_or_return(self):
        leavers = [it for it in self.humans if not it.team]
        human = self.dice.choice(leavers if len(leavers) > 1 else self.humans)
        self.set_team(human, None if human.team else human.name.partition("-")[0])
        known = {it.name for it in self.tokens if it.issuer.team != it.team}

        def named():
            text = problems(self.cluster.client)
            return {it.name for it in self.tokens if f"{it.name} " in text}

        wait_for(f"a problem that names {known}", lambda: named() == known)
        self.met["a leaver's token"] += bool(known)

    def change_permit(self):
        path, number = self.permits[team := self.dice.choice(TEAMS)]
        self.cluster.output("permit_revoke", permit=number)
        self.give_permit(team, f"app/{team}" if path in EXEMPT else f"app/{team}/staging")

    def create_group_again(self):
        """The new group must not get the service users of the old one."""
        team = self.dice.choice(TEAMS)
        members = [it for it in self.humans if it.team == team]
        for human in members:
            self.set_team(human, None)
        for token in [it for it in self.tokens if it.team == team]:
            assert not succeeds(self.rule.run, "group_delete", groupname=team)
            self.rule.run("user_delete", username=token.user)
            self.tokens.remove(token)
        self.rule.run("group_delete", groupname=team)
        self.rule.run("group_create", groupname=team)
        for human in members:
            self.set_team(human, team)
            assert not succeeds(human.client.config_get, f"app/{team}/staging")
        self.give_permit(team, f"app/{team}")

    def export(self):
        human = self.dice.choice([it for it in self.humans if it.team])
        definition = output(human.client, "cluster_export", name=f"d{next(self.numbers)}")
        assert output(human.client, "cluster_diff", definition=definition)["changes"] == []
        self.met["export"] += 1


WEIGHTS = {
    World.change: 40,
    World.undo: 18,
    World.read: 14,
    World.add_service: 10,
    World.leave_or_return: 6,
    World.export: 5,
    World.delete_service: 3,
    World.change_permit: 2,
}
MUST_MEET = {
    *(("config_set", "person", how) for how in ("approved", "exempt", "refused")),
    *(("config_set", "token", how) for how in ("exempt", "refused")),
    ("config_set", "leaver", "refused"),
    ("config_undo", "person", "exempt"),
    ("read", True),
    ("read", False),
    "a leaver's token",
    "export",
}


@pytest.mark.parametrize("steps", [250, pytest.param(1500, marks=pytest.mark.long)])
def test_each_change_of_production_has_two_people_behind_it(make_cluster, steps):
    world = World(make_cluster())
    for step in range(1, steps + 1):
        [action] = world.dice.choices(list(WEIGHTS), list(WEIGHTS.values()))
        action(world)
        if step % 120 == 0:
            world.create_group_again()
    print(world.met)
    assert not MUST_MEET - set(+world.met)
