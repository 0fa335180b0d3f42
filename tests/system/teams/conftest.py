"""One node for the tests of a file, and new teams for each test."""

import pytest

from teams.company import Team


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def team(cluster):
    return Team(cluster)


@pytest.fixture
def other(cluster, team):
    """Its path begins with that of `team`."""
    return Team(cluster, f"{team.name}2")
