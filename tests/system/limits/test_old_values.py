"""The way back to a small value costs little memory, whatever other teams have changed since."""

import pytest

from limits.load import peak_mb, reset_peak, wait_idle

SMALL = "app/web/port"
LARGE = "app/firewall/blocked"
# As JSON, each takes 16 bytes, and all take 500 KB.
ADDRESSES = [f"10.100.{100 + number // 100}.{number % 100:02}" for number in range(31_250)]


def measure(cluster, updates):
    """For each command, the master's peak memory in MB, and how much of it the command added."""
    master, client, costs = cluster.master(), cluster.client, {}
    before = client.config_set(SMALL, 8080).revision
    change = client.config_set(SMALL, 8443).revision
    for number in range(updates):
        client.config_set(LARGE, [*ADDRESSES, str(number)])

    def run(name, *words):
        wait_idle(master)
        resident = reset_peak(master)
        printed = cluster.cli("config", *words, limit=600).stdout
        peak = peak_mb(master)
        costs[name] = peak, peak - resident
        return printed

    assert run("old read", "get", SMALL, "--revision", before) == "8080\n"
    difference = run("diff", "diff", before, change)
    assert "8080" in difference and "8443" in difference and LARGE not in difference
    run("undo", "undo", change, "--yes")
    assert client.config_get(SMALL) == 8080
    run("rollback", "rollback", change, SMALL, "--yes")
    assert client.config_get(SMALL) == 8443
    assert client.config_get(LARGE) == [*ADDRESSES, str(updates - 1)]
    return costs


def test_the_updates_of_a_large_value_are_not_held_at_once(make_cluster):
    costs = measure(make_cluster(), 12)
    # The 12 records take over 100 MB when they are parsed.
    assert max(added for _, added in costs.values()) < 60, costs


@pytest.mark.bench
@pytest.mark.timeout(3600)
def test_ten_times_the_updates_take_at_most_20_mb_more(make_cluster):
    few, many = (measure(make_cluster(), updates) for updates in (20, 200))
    print("\nThe master's peak memory in MB, and what the command added to it")
    print(f"{'':10}{'20 updates':>16}{'200 updates':>16}")
    for name in few:
        cells = (f"{peak:.0f} ({added:+.0f})" for peak, added in (few[name], many[name]))
        print(f"{name:10}" + "".join(f"{cell:>16}" for cell in cells))
    assert all(many[name][1] - few[name][1] <= 20 for name in few)
