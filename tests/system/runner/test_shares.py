"""Every test runs in the core, in one share, or before a release for a stated reason."""

import collections
import re
import sys

from lab.cluster import PATIENCE
from lab.folders import CHECKOUT
from lab.groups import SHARES
from lab.neighbour import printed_by


def places_by_group():
    """`tests/run groups` prints lines such as `share 1: faults` and `release: timed (reason)`."""
    places = collections.defaultdict(list)
    for line in printed_by(CHECKOUT / "tests/run", "groups").splitlines():
        place, groups, reason = re.fullmatch(r"([\w ]+): ([\w -]+?)(?: \((.+)\))?", line).groups()
        assert bool(reason) == (place == "release"), line
        for group in groups.split():
            places[group].append(place)
    return places


def test_each_group_has_one_place():
    places = places_by_group()
    defined = re.findall(
        r"^group_([\w-]+)\(\)", (CHECKOUT / "tests/runner/group").read_text(), re.M
    )
    assert set(places) == set(defined) - {"build", "prepare"}
    current = f"share {(CHECKOUT / 'tests/share').read_text().strip()}"
    assert any(current in its for its in places.values())
    assert places.pop("long-system") == [f"share {number}" for number in range(1, SHARES + 1)]
    # `basics` only repeats parts of `e2e` for the README's command.
    assert places.pop("basics") == ["default"]
    assert not {name: its for name, its in places.items() if len(set(its) - {"default"}) != 1}


def test_each_system_test_has_a_group_that_runs():
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-n", "0", "-m", "", "--count-groups"]
    options = {"cwd": CHECKOUT / "tests/system", "timeout": 5 * PATIENCE}
    printed = printed_by("env", "-u", "PYTEST_ADDOPTS", *argv, "-qq", **options)
    counts = dict(re.findall(r"^group ([\w -]+): (\d+) tests$", printed, re.M))
    shares = {f"long-system {number}" for number in range(1, SHARES + 1)}
    assert shares | {"system", "upgrade", "loss-checker"} <= set(counts), printed
    assert set(counts) - shares <= set(places_by_group()) - {"long-system"}
