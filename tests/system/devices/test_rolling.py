"""The default pace of actions on many machines, and the machines that a hold spares."""

import contextlib

import pytest
import tiebeam

from lab.bmcs import wait_polls
from lab.cluster import wait_for
from lab.devices import status
from lab.fleet import Fleet, assert_declined
from lab.network import drop_pings, drop_port, private_network
from lab.site import open_site

REBOOT = ("device_reboot", {})
RESET = ("device_power", {"to": "reset"})
CYCLE = ("device_power", {"to": "cycle"})
ON = ("device_power", {"to": "on"})


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def fleet(site):
    with contextlib.closing(Fleet(site)) as fleet:
        yield fleet


def machines(fleet, count, ladder=("ssh",)):
    return fleet.machines(count, [], ssh=True, device={"ladder": list(ladder), "per_day": 8})


def break_boot(cluster, *bmcs):
    """These machines never get through their next boot."""
    cluster.output("device_set", devices=[bmc.name for bmc in bmcs], up_s=1)
    for bmc in bmcs:
        bmc.gate("post")


def words(fleet, result):
    return [result.output[bmc.name]["result"] for bmc in fleet.bmcs]


def touched(fleet):
    return [bmc for bmc in fleet.bmcs if bmc.host.resets]


@pytest.mark.parametrize(
    ("call", "count", "lost"),
    [
        pytest.param(REBOOT, 3, 1, id="reboot"),
        pytest.param(REBOOT, 11, 2, id="reboot-of-11", marks=pytest.mark.long),
        pytest.param(RESET, 3, 1, id="reset", marks=pytest.mark.long),
        pytest.param(CYCLE, 3, 1, id="cycle", marks=pytest.mark.long),
    ],
)
def test_a_bad_kernel_reaches_a_tenth_of_the_machines(fleet, cluster, call, count, lost):
    break_boot(cluster, *machines(fleet, count))
    result = cluster.exec(*call, devices=fleet.devices)
    assert result.name == "FAILED" and touched(fleet) == fleet.bmcs[:lost], result
    assert words(fleet, result)[lost:] == ["not_run"] * (count - lost)


@pytest.mark.long
def test_a_full_batch_restarts_all_at_once(fleet, cluster):
    gates = [bmc.gate("post") for bmc in machines(fleet, 3)]
    job = cluster.start("device_reboot", devices=fleet.devices, batch="100%")
    for gate in gates:
        gate.wait()
    fleet.close()
    assert words(fleet, cluster.result(job).check()) == ["ok"] * 3


@pytest.mark.long
def test_a_failed_machine_keeps_its_place_in_the_batch(fleet, cluster):
    bad, slow, *_ = machines(fleet, 11)
    break_boot(cluster, bad)
    booting, job = slow.gate("post"), cluster.start("device_reboot", devices=fleet.devices)
    wait_for("the failure", lambda: "1 failed" in str(cluster.client.info(job)), pause=0.3)
    wait_polls(slow, 10)
    assert touched(fleet) == [bad, slow]
    booting.open()
    assert words(fleet, cluster.result(job))[1:] == ["ok"] * 10


@pytest.mark.long
@pytest.mark.parametrize("state", ["off", "hung"])
def test_a_machine_that_was_dead_before_counts_only_for_a_given_limit(tmp_path_factory, state):
    with private_network(), open_site(tmp_path_factory.mktemp("s")) as site:
        drop_pings()
        drop_port(22)
        fleet = Fleet(site)
        dead = fleet.machine([], device={"checks": ["port:22"], "ladder": ["cycle"], "up_s": 1})
        (healthy,) = machines(fleet, 1)
        for more, boots in [({"stop_after_failures": 1}, 0), ({}, 1)]:
            if state == "off":
                dead.host.lose_power()
            assert status(site.cluster, dead.name, "state")["state"] == state
            result = site.cluster.exec("device_reboot", more, devices=fleet.devices)
            assert (result.name, healthy.host.boots) == ("FAILED", boots), result
    assert dead.host.resets and result.output[dead.name]["unharmed"], result.output


@pytest.mark.long
@pytest.mark.parametrize(
    ("to", "more", "second"),
    [
        ("off", {"batch": 1}, "ok"),
        ("soft_off", {"batch": 1}, "ok"),
        ("off", {"batch": 1, "stop_after_failures": 1}, "not_run"),
        ("on", {}, "ok"),
        ("on", {"batch": 1}, "not_run"),
    ],
)
def test_whether_a_failure_stops_the_switching_of_power(fleet, cluster, to, more, second):
    deaf, _ = fleet.machines(2, [])
    cluster.output("device_set", devices=deaf.name, down_s=1, up_s=1)
    deaf.host.ignores = {"ForceOff", "GracefulShutdown", "On"}
    for bmc in fleet.bmcs if to == "on" else []:
        bmc.host.lose_power()
    result = cluster.exec("device_power", more, devices=fleet.devices, to=to)
    assert words(fleet, result) == ["failed", second], result


def hold(client, *bmcs, **more):
    client.exec("device_hold", {"devices": [bmc.name for bmc in bmcs], "why": "on loan"} | more)


def assert_put_aside(result, *bmcs):
    for bmc in bmcs:
        row = result.output[bmc.name]
        assert (row["result"], row.get("put_aside")) == ("declined", True), result.output
        assert "on loan" in row["error"] and not bmc.host.resets, row


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(REBOOT, id="reboot"),
        pytest.param(RESET, id="reset", marks=pytest.mark.long),
        pytest.param(ON, id="on", marks=pytest.mark.long),
    ],
)
def test_a_held_machine_is_spared_and_is_no_failure(fleet, cluster, call):
    own, free, foreign = machines(fleet, 3)
    hold(cluster.client, own)
    hold(cluster.user(fleet.model, "exaadm"), foreign)
    for bmc in fleet.bmcs if call == ON else []:
        bmc.host.lose_power()
    result = cluster.exec(*call, devices=fleet.devices, stop_after_failures=1).check()
    assert_put_aside(result, own, foreign)
    assert touched(fleet) == [free] and f"{fleet.model}-[1,3]" in str(result.warnings), result

    assert_declined(cluster.exec(*call, devices=foreign.name), "on loan")
    assert not cluster.exec(*call, devices=own.name).check().warnings
    assert touched(fleet) == [own, free]


@pytest.mark.long
def test_a_selector_that_finds_only_held_machines_is_declined(fleet, cluster):
    first, second = machines(fleet, 2)
    hold(cluster.client, first, second)
    for devices in ([first.name, second.name], f"{fleet.devices},!{second.name}"):
        result = cluster.exec("device_reboot", devices=devices)
        assert result.name == "DECLINED" and not touched(fleet), result
        assert_put_aside(result, first)


@pytest.mark.long
def test_a_strict_hold_declines_its_holder_who_names_the_machine(fleet, cluster):
    (bmc,) = machines(fleet, 1)
    hold(cluster.client, bmc, strict=True)
    assert_declined(cluster.exec("device_reboot", devices=bmc.name), "on loan")
    assert not bmc.host.resets


@pytest.mark.parametrize("to", ["off", pytest.param("soft_off", marks=pytest.mark.long)])
def test_the_callers_own_hold_keeps_no_machine_on(fleet, cluster, to):
    lent, _ = fleet.machines(2, [])
    hold(cluster.client, lent)
    cluster.output("device_power", devices=fleet.devices, to=to)
    assert [bmc.host.power for bmc in fleet.bmcs] == ["Off", "Off"]


@pytest.mark.long
def test_a_hold_that_comes_during_a_rollout_spares_its_machine(fleet, cluster):
    first, lent, last = machines(fleet, 3)
    booting, job = first.gate("post"), cluster.start("device_reboot", devices=fleet.devices)
    booting.wait()
    hold(cluster.client, lent)
    booting.open()
    assert_put_aside(cluster.result(job).check(), lent)
    assert last.host.boots == 1


@pytest.mark.long
def test_failed_selects_no_machine_that_is_put_aside(fleet, cluster):
    lent, bad = machines(fleet, 2)
    hold(cluster.client, lent)
    bad.host.ignores = {"ssh"}
    cluster.output("device_set", devices=bad.name, down_s=1)
    failed = f"failed:{cluster.exec('device_reboot', devices=fleet.devices).job_id}"
    rows = cluster.output("device_list", devices=failed)["rows"]
    assert [row["device"] for row in rows] == [bad.name]

    # The selector does not name the one machine that it finds.
    hold(cluster.client, bad)
    bad.host.resets.clear()
    again = cluster.exec("device_reboot", devices=failed)
    assert_put_aside(again, bad)
    with pytest.raises(tiebeam.InvalidParameter):
        cluster.exec("device_list", devices=f"failed:{again.job_id}")
