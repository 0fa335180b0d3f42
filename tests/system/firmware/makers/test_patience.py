"""BMCs that are busy, slow or starting, and hosts that take long to come back."""

import pytest

from lab.bmcs import PASSWORD, USER, Idrac, Ilo, dell, hpe
from lab.cluster import wait_for
from lab.rack import column

RESTART = ["GracefulShutdown", "On"]


def waking(rack, statuses, look_s):
    """An iDRAC with its own credential, so that a pause after a denial reaches no other test."""
    rack.cluster.output("credential_set", name=rack.name, user=USER, secret=PASSWORD)
    bmc = rack.machine(Idrac, device={"look_s": look_s, "bmc": {"credential": rack.name}})
    bmc.waking = statuses
    return bmc, rack.image(dell.IDRAC, "7.10.30.00", "bmc", component="bmc")


@pytest.mark.long
def test_denied_logins_after_the_bmcs_own_update_are_tried_again(rack):
    bmc, _ = waking(rack, [401, 401, 503], look_s=0.2)
    rack.image(dell.BIOS, "1.15.2", "host", component="bios")
    result = rack.update(no_way_back=True)
    assert column(result, bmc) == {dell.IDRAC: "updated", dell.BIOS: "updated"}, result.output
    assert bmc.count["waking"] >= 3


def test_denials_that_do_not_end_get_few_passwords(rack):
    bmc, image = waking(rack, [401] * 1000, look_s=0.2)
    rack.flash(bmc, dell.IDRAC, image=image).start().ends_by_itself("unknown", writes=1)
    assert 2 <= bmc.count["waking"] <= 12, "one login in 2 looks, for 20 looks"


def busy(rack, times):
    bmc = rack.machine(Idrac, device={"look_s": 0.05})
    bmc.refusals = [503] * times
    return rack.flash(bmc, dell.BIOS)


@pytest.mark.long
def test_twelve_503s_use_no_attempt(rack):
    flash = busy(rack, 12)
    flash.start().ends("updated", writes=1)
    assert len(flash.bmc.posts) == 13


@pytest.mark.long
def test_503s_that_do_not_end_fail_the_job(rack):
    flash = busy(rack, 100)
    flash.start().ends_by_itself("failed", writes=0, saying="503")
    assert 12 <= len(flash.bmc.posts) <= 15


def test_no_request_comes_before_retry_after(rack):
    flash = busy(rack, 1)
    flash.bmc.retry_after_s = 3
    flash.start().ends("updated", writes=1)
    assert not flash.bmc.count["early"]


def test_the_reason_for_a_slow_bmc_names_its_setting(rack):
    bmc = rack.machine(Idrac, generation=8)
    rack.cluster.output("device_set", devices=bmc.name, bmc={"answer_s": 1})
    bmc.gate("look")
    result = rack.cluster.exec("firmware_status", devices=bmc.name)
    assert "bmc.answer_s" in column(result, bmc, "why")["*"]


@pytest.mark.parametrize("job", ["status", "plan"])
def test_a_503_on_power_alone_gives_versions_and_a_warning(rack, job):
    bmc = rack.machine(Idrac)
    rack.image(dell.BIOS, "1.15.2", component="bios")
    bmc.unreadable[f"{dell.CHASSIS}/Power"] = 503
    result = rack.status() if job == "status" else rack.plan(no_way_back=True)
    assert column(result, bmc, "runs" if job == "status" else "from") == bmc.versions
    assert any(bmc.name in line and "power" in line.lower() for line in result.warnings)
    assert job == "status" or column(result, bmc) == {dell.BIOS: "ready"}


@pytest.mark.long
def test_neither_the_next_image_nor_the_next_machine_begins_in_an_ilos_self_test(rack):
    first, second = (rack.machine(Ilo, tasks=True) for _ in range(2))
    rack.image(hpe.ROM, "A47 v2.90", "host", component="bios")
    rack.image(hpe.CPLD, "0x31", "host", component="cpld")
    self_test, job = first.gate("post"), rack.begin(no_way_back=True, older=True)
    self_test.wait()
    goal = first.count["polls"] + 15
    wait_for("more looks", lambda: first.count["polls"] >= goal or second.posts)
    assert (len(first.posts), first.host.resets, second.posts) == (1, RESTART, [])
    self_test.open()
    rack.cluster.result(job).check()
    assert first.host.resets == second.host.resets == RESTART * 2


@pytest.mark.long
def test_a_lost_shutdown_is_repeated(rack):
    flash = rack.flash(rack.machine(Idrac, device={"up_s": 5}), dell.BIOS)
    flash.host.loses = ["GracefulShutdown"]
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == ["GracefulShutdown", *RESTART]


@pytest.mark.long
def test_a_shutdown_is_repeated_only_once(rack):
    flash = rack.flash(rack.machine(Idrac, device={"up_s": 1}), dell.BIOS)
    flash.host.ignores = {"GracefulShutdown"}
    flash.start().ends_by_itself("unknown", writes=0)
    assert flash.host.resets == ["GracefulShutdown"] * 2
