"""Prints what calls cost at a usual size and at ten times that. Only answers are asserted.

    tests/system/run limits/test_growth.py -m bench -n 0 -s

TIEBEAM_GROWTH_SCALE multiplies all sizes: 0.01 shows quickly that the tests work. They use nothing
that older programs lack, so TIEBEAM_BIN_DIR can name those for a comparison.
"""

import json
import os

import pytest

from lab.cluster import own_address
from limits.load import (
    Rpc,
    add_pinned_devices,
    cpu_s,
    make_changes,
    now,
    peak_mb,
    reset_peak,
    wait_idle,
)

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]
SCALE = float(os.environ.get("TIEBEAM_GROWTH_SCALE", "1"))
# The kernel counts CPU time in steps of 10 ms, so a call is repeated and the mean is printed.
ROUNDS = 20


def scaled(size):
    return max(1, round(size * SCALE))


def sizes(usual):
    return pytest.mark.parametrize("size", [scaled(usual), scaled(10 * usual)])


@pytest.fixture(scope="module")
def table():
    rows = []
    yield rows
    print("\n\n| what | size | CPU time | peak memory | of that, new |\n|---|---|---|---|---|")
    for what, size, seconds, peak, new in sorted(rows, key=lambda row: row[0]):
        print(f"| {what} | {size} | {seconds * 1000:,.1f} ms | {peak:.0f} MB | {new:.0f} MB |")


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster()
    # A token keeps the hashing of the password out of the figures.
    cluster.client.login()
    return cluster


@pytest.fixture
def measure(cluster, table):
    """Repeats `call(round)`, adds a row to the table, and returns the last answer."""

    def measure(what, size, call, rounds=ROUNDS):
        node = cluster.nodes[0]
        wait_idle(node)
        resident, before = reset_peak(node), cpu_s(node)
        for at in range(rounds):
            answer = call(at)
        seconds, peak = (cpu_s(node) - before) / rounds, peak_mb(node)
        table.append((what, size, seconds, peak, peak - resident))
        return answer

    return measure


def ordinary_user(cluster):
    eve = cluster.user("eve", "exausers")
    eve.login()
    return eve


@sizes(800)
def test_one_device_among_many_is_set(cluster, measure, size):
    add_pinned_devices(cluster, size)
    host, among = own_address(), f"{size:,} devices"

    def label(at):
        return cluster.output("device_set", devices="d00001", labels={"round": f"r{at}"})

    def add(at):
        return cluster.output("device_set", devices=f"new{at}", address=host)

    assert measure("device_set, a label of one device", among, label)["changed"] == "d00001"
    assert measure("device_set, one new device", among, add)["added"] == f"new{ROUNDS - 1}"
    assert len(cluster.client.config_get("devices")) == size + ROUNDS


@sizes(100)
def test_a_holder_of_many_permits_looks_at_one_device(cluster, measure, size):
    devices = f"d[0001-{scaled(1000):04}]"
    cluster.output("device_set", devices=devices, address=own_address())
    eve = ordinary_user(cluster)
    for _ in range(size):
        cluster.output("permit_issue", to="eve", may=["device_status"], devices=devices)

    def look(_):
        call = {"devices": "d0001", "checks": ["port:9"], "max_age_s": 0}
        return eve.exec("device_status", call, volatile=True).output

    rows = measure("device_status of one device", f"{size:,} permits", look)["rows"]
    assert [row["device"] for row in rows] == ["d0001"]


@sizes(100)
def test_a_user_is_made_among_many(cluster, measure, size):
    def user(number):
        # `*` is no password, so nothing is hashed.
        login = {"username": f"user{number}", "password": "*"}
        return login | {"userid": 10_000 + number, "group": "exausers"}

    before = len(cluster.client.config_get("users"))
    Rpc(cluster).exec_many("user_create", range(size), user)
    measure(
        "user_create", f"{size:,} users", lambda at: cluster.output("user_create", user(size + at))
    )
    assert len(cluster.client.config_get("users")) == before + size + ROUNDS


@sizes(800)
def test_a_node_starts_after_a_crash_with_large_jobs_in_its_log(cluster, table, size):
    node, host = cluster.nodes[0], own_address()
    for at in range(5):
        fields = {"address": host, "labels": {"round": f"r{at}"}}
        cluster.output("device_set", fields, devices=f"d[00001-{size:05}]")
    node.kill9()
    node.start()
    seconds, peak = cpu_s(node), peak_mb(node)
    table.append(("start after kill -9", f"5 × {size:,} devices", seconds, peak, peak))
    devices = cluster.connect().config_get("devices")
    assert [device["labels"] for device in devices.values()] == [{"round": "r4"}] * size


@sizes(800)
def test_the_whole_configuration_is_read(cluster, measure, size):
    add_pinned_devices(cluster, size)
    # Memory that an earlier read or the import has freed would hide the peak.
    mib = len(json.dumps(cluster.client.config_get(), separators=(",", ":"))) / 2**20
    cluster.nodes[0].restart()
    client = cluster.connect()
    client.login()
    config = measure("config_get of everything", f"{mib:.1f} MiB", lambda _: client.config_get(), 5)
    assert len(config["devices"]) == size


@sizes(5000)
def test_what_happened_looks_through_many_records(cluster, measure, size):
    eve, since = ordinary_user(cluster), now()
    make_changes(cluster, range(size))

    def ask(who, client):
        def call(_):
            return client.exec("what_happened", {"since": since}).output

        return measure(f"what_happened by {who}", f"{size:,} records", call, rounds=5)

    own = ask("an ordinary user", eve)
    assert [row for row in own["rows"] if row["kind"] == "change"] == []
    everything = ask("admin", cluster.client)
    assert f"{size} changes" in " ".join(everything["answers"])
