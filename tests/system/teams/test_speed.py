"""Prints the time of a team's `history` among the jobs of other teams, and an administrator's.

    tests/system/run teams/test_speed.py -m bench -n 0 -s

TIEBEAM_HISTORY_JOBS is the number of the other teams' jobs: 100000 by default.
"""

import os
import statistics
import time

import pytest

from limits.load import BATCH, CONNECTIONS, Rpc, wait_idle
from teams.company import Person, Team

JOBS = int(os.environ.get("TIEBEAM_HISTORY_JOBS", "100000"))
OTHERS, OWN, ROUNDS = 10, 50, 21
pytestmark = [pytest.mark.bench, pytest.mark.timeout(900 + JOBS // 50)]


def fill(cluster, team, count):
    def change(number):
        return {"path": f"{team.path}/c{number % (CONNECTIONS * BATCH)}", "value": number}

    client = cluster.user(f"load-of-{team.name}", team.name)
    Rpc(cluster, client).exec_many("config_set", range(count), change)


def median_times(look, people):
    """The people take turns, so that a busy moment hits all of them."""
    samples = {person: [] for person in people}
    for _ in range(ROUNDS):
        for person in people:
            began = time.perf_counter()
            look(person)
            samples[person].append(time.perf_counter() - began)
    return [statistics.median(samples[person]) for person in people]


def test_a_teams_history_among_the_jobs_of_others(cluster):
    old, spread, admin = Team(cluster), Team(cluster), Person(cluster, "exaadm")
    jobs = {old: set(), spread: set()}

    def work(team, count):
        jobs[team] |= {team.ci.config_set(f"{team.path}/port", at).job_id for at in range(count)}

    work(old, OWN)
    for _ in range(OTHERS):
        fill(cluster, Team(cluster), JOBS // OTHERS)
        work(spread, OWN // OTHERS)
    wait_idle(cluster.master())
    looks = {
        "`tiebeam history`": lambda person: person.shell("history"),
        f"{OWN} records by the Python client": lambda person: list(person.history(limit=OWN)),
    }
    print(f"\n| among {JOBS:,} jobs | the team's jobs | team | administrator | ratio |")
    print("|---|---|---|---|---|")
    for place, team in [("are the oldest", old), ("are spread", spread)]:
        assert team.dana.listed_jobs() == jobs[team]
        for what, look in looks.items():
            own, whole = median_times(look, [team.dana, admin])
            times = f"{own * 1000:.1f} ms | {whole * 1000:.1f} ms | {own / whole:.2f}"
            print(f"| {what} | {place} | {times} |")
