"""`device_event_log`: the newest entries, however a BMC names, orders and pages its logs."""

import asyncio
import json
import time
from pathlib import Path

import pytest
import tiebeam
from bmc_simulator.tree import CHASSIS, LOGS, MANAGER, ROOT, collection, generate, link, members

from lab.bmcs import Bmc, Idrac
from lab.devices import register
from lab.ipmi import open_ipmi
from lab.site import open_site

SYSTEM = f"{ROOT}/Systems/1"
ORDERS = pytest.mark.parametrize("step", [1, -1], ids=["oldest-first", "newest-first"])
# The sensor type, event type and offset, from tables 42-1 to 42-3 of IPMI 2.0.
SUPPLY_FAILED = (0x08, 0x6F, 1)
MEMORY_FAILED = (0x0C, 0x6F, 1)
NO_LONGER_WARM = (0x01, 0x81, 7)
# 2023-11-14 22:13:20 UTC, which is the next day in the nodes' time zone.
LATE_EVENING = 1_700_000_000


class ListsSlowly(Bmc):
    def __init__(self, farm, name):
        super().__init__(farm, name, generate(f"SN-{name}"))

    async def _get(self, path):
        if path.endswith("/Entries"):
            await asyncio.sleep(12)
        return await super()._get(path)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s"), environment={"TZ": "JST-9"}) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def bmc(site):
    return site.machine()


@pytest.fixture
def ipmi(cluster, tmp_path):
    with open_ipmi(tmp_path) as bmc:
        bmc.name = register(cluster, bmc, bmc={"answer_s": 30})
        yield bmc


def fill(bmc, count, step=1):
    """Returns the entries, oldest first. With a `step` of -1, the BMC lists them in reverse."""
    numbers = range(1, count + 1)
    entries = [bmc.log_event(f"event {at}", age_s=60 * (count - at)) for at in numbers]
    bmc.event_log["Members"] = entries[::step]
    return entries


def newest(count, of):
    return [f"event {at}" for at in range(of, of - count, -1)]


def add_log(bmc, owner, name):
    """Adds a log whose one message is its path."""
    logs = f"{owner}/LogServices"
    path = f"{logs}/{name}"
    bmc.tree[owner]["LogServices"] = link(logs)
    bmc.tree[logs] = collection([*members(bmc.tree, logs), path])
    bmc.tree[path] = link(path) | {"Id": name, "Entries": link(f"{path}/Entries")}
    entry = link(f"{path}/Entries/1") | {"Id": "1", "Message": path}
    bmc.tree[f"{path}/Entries"] = {"Members": [entry]}
    return path


def read(cluster, bmc, **more):
    return cluster.output("device_event_log", device=bmc.name, **more)


def messages(cluster, bmc, **more):
    return [row["message"] for row in read(cluster, bmc, **more)["rows"]]


def failure(cluster, device, **more):
    try:
        result = cluster.exec("device_event_log", device=device, **more)
    except tiebeam.InvalidParameter as error:
        return error.message
    assert not result.ok, result.output
    return result.description


def test_a_row_has_time_severity_message_and_id(site, cluster):
    bmc = site.machine(kind=Idrac)
    bmc.log_event("Fan 3 has stopped.", "Critical")["Created"] = "2024-03-05T10:20:30Z"
    bmc.host.lose_power()
    log = read(cluster, bmc)
    assert log["columns"] == ["time", "severity", "message", "id"]
    assert (log["log"], log["logs"]) == ("Sel", ["Sel"])
    (row,) = log["rows"]
    assert row.pop("time").replace("T", " ").startswith("2024-03-05 10:20:30")
    assert row == {"severity": "critical", "message": "Fan 3 has stopped.", "id": "1"}
    assert "Fan 3" in cluster.cli("exec", "device_event_log", "device:", bmc.name).stdout


@ORDERS
@pytest.mark.parametrize("count", [230, 4000])
def test_the_newest_entries_of_many_pages(cluster, bmc, step, count):
    fill(bmc, count, step)
    assert messages(cluster, bmc) == newest(50, of=count)
    assert messages(cluster, bmc, limit=1) == newest(1, of=count)
    assert messages(cluster, bmc, limit=200) == newest(200, of=count)


@ORDERS
def test_pages_without_a_count(cluster, bmc, step):
    fill(bmc, 120, step)
    del bmc.event_log["Members@odata.count"]
    assert messages(cluster, bmc) == newest(50, of=120)


@ORDERS
def test_only_the_wanted_links_are_followed(cluster, bmc, step):
    entries = fill(bmc, 120)
    bmc.event_log["Members"] = [link(entry["@odata.id"]) for entry in entries[::step]]
    assert messages(cluster, bmc, limit=5) == newest(5, of=120)
    assert sum("/Entries/" in path for path, _ in bmc.reads) <= 10


@ORDERS
def test_entries_after_a_reset_of_the_clock_are_the_newest(cluster, bmc, step):
    for second, entry in enumerate(fill(bmc, 12, step)[-2:]):
        entry["Created"] = f"1970-01-01T00:00:0{second}+00:00"
    assert messages(cluster, bmc) == newest(12, of=12)


@ORDERS
@pytest.mark.parametrize(("at", "year"), [(0, 2099), (-1, 2015)], ids=["was-ahead", "fell-back"])
def test_a_wrong_clock_hides_no_new_entry(cluster, bmc, step, at, year):
    fill(bmc, 230, step)[at]["Created"] = f"{year}-01-01T00:00:00Z"
    assert messages(cluster, bmc, limit=60) == newest(60, of=230)


@ORDERS
def test_ids_may_wrap_around(cluster, bmc, step):
    for at, entry in enumerate(fill(bmc, 12, step)):
        entry["Id"] = str((at + 4) % 12)
    assert messages(cluster, bmc) == newest(12, of=12)


@ORDERS
def test_times_give_the_order_if_ids_are_no_numbers(cluster, bmc, step):
    for name, entry in zip(("zulu", "alfa", "mike"), fill(bmc, 3, step), strict=True):
        entry |= link(f"{LOGS}/Sel/Entries/{name}") | {"Id": name}
    assert messages(cluster, bmc) == newest(3, of=3)


def test_odd_entries_hide_no_others(cluster, bmc):
    entries = fill(bmc, 5)
    entries[0]["Created"] = "2017-05-05T17:38:25+34:07"
    entries[1] |= {"EntryCode": [{"Member": "Assert"}], "Severity": None}
    del entries[2]["Message"], entries[3]["Created"], entries[3]["Severity"]
    assert [row["id"] for row in read(cluster, bmc)["rows"]] == list("54321")


@pytest.mark.parametrize("name", ["SEL", "IML", "Log1", "EventLog", "PlatformLog", "StandardLog"])
def test_the_hardware_log_is_the_default(cluster, bmc, name):
    bmc.tree[LOGS] = collection([])
    add_log(bmc, MANAGER, "Log1")
    audit = add_log(bmc, SYSTEM, "AuditLog")
    hardware = add_log(bmc, SYSTEM, name)
    assert messages(cluster, bmc) == [hardware]
    assert messages(cluster, bmc, log="AuditLog") == [audit]


def test_an_empty_hardware_log_is_passed_over(cluster, bmc):
    add_log(bmc, SYSTEM, "AuditLog")
    assert messages(cluster, bmc) == []
    filled = add_log(bmc, SYSTEM, "EventLog")
    assert messages(cluster, bmc) == [filled]
    assert read(cluster, bmc)["log"] == "EventLog"
    assert messages(cluster, bmc, log="Sel") == []


def test_the_bmcs_own_log_does_not_replace_an_empty_one_of_the_same_name(cluster, bmc):
    bmc.tree[LOGS] = collection([])
    add_log(bmc, MANAGER, "Log1")
    hardware = add_log(bmc, SYSTEM, "Log1")
    bmc.tree[f"{hardware}/Entries"]["Members"] = []
    assert messages(cluster, bmc) == []


def test_fujitsus_hardware_log_is_preferred_to_that_of_its_bmc(cluster, bmc):
    bmc.tree[LOGS] = collection([])
    add_log(bmc, MANAGER, "InternalEventLog")
    hardware = add_log(bmc, MANAGER, "SystemEventLog")
    assert messages(cluster, bmc) == [hardware]


def probe_peak_mb(node):
    """The peak resident memory of the node's probe process, which stays after its work."""
    listings = Path(f"/proc/{node.process.pid}/task").glob("*/children")
    children = [Path("/proc", pid) for each in listings for pid in each.read_text().split()]
    (probe,) = (child for child in children if "survey" in (child / "cmdline").read_text())
    return int((probe / "status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6


@pytest.mark.long
@ORDERS
def test_ten_thousand_large_entries_in_one_page(cluster, bmc, step):
    details = {f"Property{at}": at for at in range(12)}
    details |= {"Categories": ["Hardware", "Memory"], "Parts": [{"Slot": {"Id": 4}}] * 3}
    details["RecommendedAction"] = "Replace the module. " * 28
    for entry in fill(bmc, 10_000, step):
        entry["Oem"] = {"Hpe": details}
    bmc.log_page_size = 10_000
    size_mb = len(json.dumps(bmc.event_log)) / 1e6
    began = time.monotonic()
    assert messages(cluster, bmc, limit=200) == newest(200, of=10_000)
    took_s, peak_mb = time.monotonic() - began, probe_peak_mb(cluster.nodes[0])
    print(f"\na log of {size_mb:.1f} MB: {took_s:.2f} s, peak of the probe {peak_mb:.0f} MB")
    assert size_mb > 11 and peak_mb < 100


@pytest.mark.long
def test_a_list_may_take_longer_than_a_poll(site, cluster):
    bmc = site.machine(kind=ListsSlowly)
    fill(bmc, 5)
    assert messages(cluster, bmc, limit=3) == newest(3, of=5)


def test_an_unreadable_list_of_logs_hides_no_other(cluster, bmc):
    fill(bmc, 1)
    add_log(bmc, CHASSIS, "Logs")
    bmc.unreadable[f"{CHASSIS}/LogServices"] = 500
    assert messages(cluster, bmc) == ["event 1"]


def test_an_unknown_log_is_answered_with_the_known_ones(cluster, bmc):
    assert "Sel" in failure(cluster, bmc.name, log="Diary")


def test_an_empty_log_has_no_rows(cluster, bmc, ipmi):
    assert messages(cluster, bmc) == messages(cluster, ipmi) == []


def test_a_missing_or_unreadable_log_is_not_an_empty_one(cluster, bmc):
    bmc.unreadable[f"{LOGS}/Sel/Entries"] = 500
    assert "500" in failure(cluster, bmc.name)
    del bmc.tree[MANAGER]["LogServices"]
    assert "log" in failure(cluster, bmc.name)
    bmc.unplug()
    assert failure(cluster, bmc.name)


def test_a_device_without_a_bmc_has_no_log(make_cluster):
    # The site's profile gives each device a BMC.
    cluster = make_cluster()
    cluster.output("device_set", devices="bare", address=cluster.nodes[0].host)
    assert "has no `bmc`" in failure(cluster, "bare")


@pytest.mark.parametrize("limit", [0, 201])
def test_the_limit_has_bounds(cluster, bmc, limit):
    assert "limit" in failure(cluster, bmc.name, limit=limit)


def test_monitors_and_holders_of_a_permit_may_read(site, cluster, bmc):
    fill(bmc, 1)
    call = {"device": bmc.name}
    assert cluster.user("watcher", "monitor").exec("device_event_log", call).output["rows"]
    bob = cluster.user("bob", "exausers")
    with pytest.raises(tiebeam.Forbidden):
        bob.exec("device_event_log", call)
    cluster.output("permit_issue", to="bob", may=["device_reboot"], devices=bmc.name, uses=1)
    assert bob.exec("device_event_log", call).output["rows"]
    assert [permit["uses"] for permit in cluster.output("permit_list")] == [1]
    for other in (site.machine().name, "no-such-device"):
        with pytest.raises(tiebeam.InvalidParameter, match="there is no device"):
            bob.exec("device_event_log", {"device": other})


def test_ipmi_entries_come_newest_first(cluster, ipmi):
    ipmi.log_events(LATE_EVENING, *[SUPPLY_FAILED] * 210, NO_LONGER_WARM)
    # Until its clock is set, a BMC counts the seconds since its start.
    ipmi.log_events(100, MEMORY_FAILED)
    memory, warm, supply = read(cluster, ipmi, limit=3)["rows"]
    assert "Uncorrectable ECC" in memory["message"]
    assert "deasserted" in warm["message"].lower()
    assert "Power Supply" in supply["message"]
    assert supply["time"].replace("T", " ").startswith("2023-11-14 22:1")
    assert len(messages(cluster, ipmi)) == 50
    assert len(messages(cluster, ipmi, limit=200)) == 200
