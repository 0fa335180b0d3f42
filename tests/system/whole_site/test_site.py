"""Every feature through a cluster's life: one site, and the oracle after each event.

TIEBEAM_SITE_SEEDS is the number of seeds of each long test, 2 by default.
"""

import os
import random

import pytest

from lab.seeds import SEED, dice
from whole_site import events, oracle
from whole_site.moments import MOMENTS, at_any_time, in_a_backup, in_a_rollout, in_an_upload
from whole_site.site import open_small_site, open_whole_site

pytestmark = pytest.mark.timeout(1800)

FIXED_ORDER = [
    (events.good_value, in_a_rollout),
    (events.file_is_there_already, in_an_upload),
    (events.owner_is_demoted, in_an_upload),
    (events.master_is_killed, in_a_rollout),
    (events.secret_passes, in_an_upload),
    (events.cluster_is_restored, in_an_upload),
    (events.bad_value, at_any_time),
    (events.node_dies, in_a_backup),
    (events.owner_is_disabled, in_an_upload),
    (events.labels_change, in_a_rollout),
    (events.quorum_is_lost, in_a_rollout),
    (events.change_is_undone, in_a_rollout),
    (events.node_leaves_and_joins, in_an_upload),
    (events.confirmation_is_missed, in_an_upload),
    (events.all_machines_are_lost, at_any_time),
    (events.goal_is_not_reached, in_an_upload),
    (events.owner_is_deleted, in_an_upload),
]
DISASTERS = [events.cluster_is_restored, events.quorum_is_lost, events.all_machines_are_lost]
DEATHS = [events.node_dies, events.master_is_killed, events.node_leaves_and_joins]
OTHERS = [event for event, _ in FIXED_ORDER if event not in DISASTERS + DEATHS]
FIREWALLS = [events.port_is_closed, events.port_of_master_is_closed, events.voter_cannot_dial]

# `tests/run` draws TIEBEAM_NEW_SEED. A test's name has its seed, and TIEBEAM_SEED repeats it.
FIRST_SEED = int(os.environ.get("TIEBEAM_SEED") or os.environ.get("TIEBEAM_NEW_SEED") or SEED)
SEEDS = int(os.environ.get("TIEBEAM_SITE_SEEDS") or 2)


def live_through(opened_site, order, generator, lose_voter_after):
    # The victims have their own generator, so that a loss more or less changes no event.
    victims = random.Random(str(generator.getstate()))
    with opened_site as site:
        oracle.settle(site)
        for event, moment in order:
            site.say(f"{event.__name__} {moment.__name__}")
            event(site, moment(site, generator), generator)
            oracle.settle(site)
            if event in lose_voter_after:
                oracle.expect_a_spare_voter(site, victims)
        ledger = site.ledger
        counts = len(ledger.values), len(ledger.files), len(ledger.commits)
        site.say("{} values, {} files and {} commits are right".format(*counts))


def test_the_site_survives_a_dead_master_and_keeps_a_secret(tmp_path_factory):
    order = [(events.master_is_killed, in_a_rollout), (events.secret_passes, in_an_upload)]
    live_through(open_whole_site(tmp_path_factory.mktemp("c")), order, dice(), [])


@pytest.mark.long
def test_the_site_survives_each_event(tmp_path_factory):
    # A loss takes seconds, so here it follows only two events that give the cluster new voters.
    rebuilds = [events.quorum_is_lost, events.all_machines_are_lost]
    live_through(open_whole_site(tmp_path_factory.mktemp("c")), FIXED_ORDER, dice(), rebuilds)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_the_site_survives_drawn_events(tmp_path_factory, seed):
    print(f"TIEBEAM_SEED={seed}")
    generator = random.Random(seed)
    drawn = [generator.choice(DISASTERS), *generator.sample(DEATHS, 2)]
    drawn += generator.sample(OTHERS, 3)
    generator.shuffle(drawn)
    order = [(event, generator.choice(MOMENTS)) for event in drawn]
    live_through(open_whole_site(tmp_path_factory.mktemp("c")), order, generator, drawn)


@pytest.mark.long
@pytest.mark.parametrize("seed", [FIRST_SEED])
def test_the_site_survives_a_late_member(tmp_path_factory, seed):
    print(f"TIEBEAM_SEED={seed}")
    generator = random.Random(seed)
    order = [(events.member_is_late, generator.choice(MOMENTS))]
    live_through(open_whole_site(tmp_path_factory.mktemp("c")), order, generator, [])


def live_through_network_faults(folder, faults, moments, seed):
    print(f"TIEBEAM_SEED={seed}")
    generator = random.Random(seed)
    order = [(event, generator.choice(moments)) for event in faults]
    live_through(open_small_site(folder), order, generator, faults)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("seed", [FIRST_SEED])
def test_the_small_site_survives_closed_ports(tmp_path_factory, seed):
    live_through_network_faults(tmp_path_factory.mktemp("c"), FIREWALLS, MOMENTS, seed)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("seed", [FIRST_SEED])
def test_the_small_site_survives_the_masters_power_cut(tmp_path_factory, seed):
    # An upload to the dead master would wait for its timeout, and hide how long the clients need.
    moments = [moment for moment in MOMENTS if moment is not in_an_upload]
    faults = [events.master_loses_power]
    live_through_network_faults(tmp_path_factory.mktemp("c"), faults, moments, seed)
