"""The restart that makes a written image run, and the trust in a BMC after it."""

import asyncio
import base64
import contextlib
import http.client
import ssl
import threading

import pytest

from lab.bmcs import PASSWORD, USER
from lab.cluster import PATIENCE, wait_for
from lab.flash import Flash

LOGIN = {"ssh": True}
COLD = ["GracefulShutdown", "On"]
REPIN = {"repin": "after_update"}


@pytest.mark.parametrize(
    ("fields", "resets", "bmc_resets"),
    [
        ({}, ["ssh"], 0),
        ({"component": "bmc"}, [], 1),
        ({"restart": "none"}, [], 0),
        pytest.param({"restart": "cold"}, COLD, 0, marks=pytest.mark.long),
    ],
    ids=["bios", "bmc", "none", "cold"],
)
def test_component_and_restart_choose_what_restarts(site, fields, resets, bmc_resets):
    flash = Flash(site, "BIOS", image=fields, machine=LOGIN)
    flash.start().ends("updated", writes=1)
    assert (flash.host.resets, flash.bmc.count["bmc_resets"]) == (resets, bmc_resets)


@pytest.mark.long
@pytest.mark.parametrize(("field", "resets"), [("wait_s", 0), ("settle_s", 1)])
def test_wait_s_holds_the_restart_back_and_settle_s_the_end(site, field, resets):
    flash = Flash(site, "BMC", image={field: 600}).start()
    wait_for("the wait", lambda: flash.bmc.writes and flash.bmc.count["bmc_resets"] >= resets)
    # The same update without a wait is the clock.
    Flash(site, "BMC").start().ends("updated", writes=1)
    assert flash.running
    assert flash.bmc.count["bmc_resets"] == resets
    site.cluster.client.cancel(flash.job)


@pytest.mark.long
def test_restart_pending_is_not_the_end(site):
    flash = Flash(site, "BIOS", pending=True)
    boot = flash.start_until("boot")
    flash.goes_on(looks=25)
    boot.open()
    flash.ends("updated", writes=1)
    assert flash.host.resets == COLD


@pytest.mark.long
def test_a_bmc_that_offers_no_shutdown_gets_a_cycle(site):
    flash = Flash(site, "BIOS", machine={"resets": ["On", "ForceOff"]})
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == ["ForceOff", "On"]


def test_a_machine_that_was_off_is_started_for_the_version_and_shut_down_again(site):
    flash = Flash(site, "BIOS")
    flash.host.lose_power()
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == ["On", "GracefulShutdown"]


@pytest.mark.long
def test_a_machine_that_was_off_is_shut_down_again_also_with_the_old_version(site):
    flash = Flash(site, "BIOS", version="1.0")
    flash.host.lose_power()
    flash.start().ends("failed", writes=1, saying="1.0")
    assert (flash.host.resets, flash.host.power) == (["On", "GracefulShutdown"], "Off")


@pytest.mark.long
def test_a_machine_that_has_restarted_by_itself_is_not_restarted_again(site):
    flash = Flash(site, "BIOS", machine=LOGIN, restarts_itself=True)
    flash.start().ends("updated", writes=1)
    assert (flash.host.resets, flash.host.boots) == ([], 1)


@pytest.mark.long
def test_the_boot_id_says_that_a_machine_restarted_not_its_bmc(site):
    # This BMC shows the new version as soon as it has restarted itself.
    flash = Flash(site, "BIOS", machine=LOGIN, restart="bmc", restarts_itself=True)
    flash.start().ends("updated", writes=1)
    assert (flash.host.resets, flash.host.boots) == (["ssh"], 1)


@pytest.mark.parametrize("kind", ["ssh", pytest.param("GracefulShutdown", marks=pytest.mark.long)])
def test_a_machine_that_does_not_go_down_is_not_forced_and_ends_unknown(site, kind):
    limits = {"down_s": 1, "up_s": 2}
    flash = Flash(site, "BIOS", machine={"ssh": kind == "ssh"}, device=limits, restart="none")
    flash.host.ignores = {"ssh", "GracefulShutdown"}
    flash.start().ends("unknown", writes=1)
    # A system without a login may have missed the first request while it booted.
    assert flash.host.resets == [kind, "GracefulShutdown"]


@pytest.mark.long
def test_a_machine_whose_reboot_command_does_nothing_is_shut_down(site):
    flash = Flash(site, "BIOS", machine=LOGIN, device={"down_s": 1})
    flash.host.ignores = {"ssh"}
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == ["ssh", "GracefulShutdown", "On"]


@pytest.mark.long
def test_a_withdrawn_image_does_not_make_a_late_reboot_definite(site):
    flash = Flash(site, "BIOS", machine=LOGIN, device={"down_s": 2, "up_s": 2}, pending=True)
    flash.host.ignores = {"ssh", "GracefulShutdown"}
    flash.start().ends("unknown", writes=0, saying="deleted")


def test_a_power_supply_that_fails_during_the_write_stops_the_restart(site):
    flash = Flash(site, "BIOS")
    write = flash.start_until("write")
    flash.bmc.fail_power_supply()
    write.open()
    flash.ends("failed", writes=1, saying="the image is in the BMC")
    assert flash.host.resets == []


def test_the_restart_waits_for_a_user_who_came_during_the_write(site):
    flash = Flash(site, "BIOS", machine=LOGIN)
    write = flash.start_until("write")
    flash.host.set_users("alice")
    write.open()

    def waits():
        assert flash.running and not flash.host.resets, flash.bmc
        return "in use" in str(site.cluster.client.info(flash.job))

    wait_for("the progress", waits)
    flash.goes_on(looks=3)
    assert flash.host.resets == []
    flash.host.set_users()
    flash.ends("updated", writes=1)
    assert flash.host.resets == ["ssh"]


@pytest.mark.parametrize(("target", "kind"), [("BIOS", "reset"), ("BMC", "bmc_reset")])
def test_a_refused_restart_is_told(site, target, kind):
    flash = Flash(site, target, device={"up_s": 3})
    flash.bmc.refuses[kind] = 400
    result = site.cluster.result(flash.start().job)
    assert not result.ok
    assert "lockdown mode" in result.description


def test_a_changed_certificate_gets_no_password(site):
    flash = Flash(site, "BMC", new_key=True)
    flash.start().ends("unknown", writes=1, saying="device_trust")
    assert flash.bmc.count["passwords"] == 0
    site.cluster.output("device_trust", devices=flash.device, replace=True)
    flash.start().ends("already", writes=1)


def test_a_new_certificate_for_the_old_key_passes(site):
    Flash(site, "BMC", new_certificate=True).start().ends("updated", writes=1)


@pytest.mark.long
def test_a_password_that_is_gone_is_tried_every_second_look_for_20_looks(site):
    flash = Flash(site, "BMC", new_password="from-the-factory")
    flash.start().ends("unknown", writes=1, saying="credential_set")
    assert 2 <= flash.bmc.count["denied"] <= 12


def pin(flash):
    return flash.cluster.client.config_get(f"devices/{flash.device}/pins/bmc")


@pytest.mark.parametrize("by_itself", [False, True])
def test_repin_takes_the_key_that_the_update_made(site, by_itself):
    flash = Flash(site, "BMC", device=REPIN, new_key=True, restarts_itself=by_itself)
    before = pin(flash)
    flash.start().ends("updated", writes=1)
    assert pin(flash) != before


def test_repin_does_not_take_the_key_of_another_machine(site):
    flash = Flash(site, "BMC", device=REPIN, new_key=True)
    before = pin(flash)
    start = flash.start_until("bmc_boot")
    flash.host.resource["SerialNumber"] = "swapped"
    start.open()
    flash.ends("unknown", writes=1)
    assert (pin(flash), flash.bmc.count["passwords"]) == (before, 1)


def test_a_simulated_restart_drops_a_request_that_has_already_arrived(site):
    bmc, loop = site.farm.add("dropper"), site.farm.loop
    line = http.client.HTTPSConnection(bmc.address, context=ssl._create_unverified_context())
    login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
    line.request("GET", "/redfish/v1")
    line.getresponse().read()

    def send_and_restart():
        line.request("GET", "/redfish/v1/Systems", headers={"Authorization": f"Basic {login}"})
        # The loop reads the socket before it runs this timer, and serves the request after it.
        loop.call_later(0, bmc.disconnect)
        has_sent.set()

    has_sent = threading.Event()
    loop.call_soon_threadsafe(send_and_restart)
    assert has_sent.wait(PATIENCE)
    with contextlib.closing(line), pytest.raises(OSError):
        line.getresponse()
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(PATIENCE)
    assert bmc.count["passwords"] == 0


def test_repin_takes_no_key_after_the_update_of_another_target(site):
    flash = Flash(site, device=REPIN, new_key=True, restart="bmc", restarts_itself=True)
    flash.start().ends("unknown", writes=1, saying="device_trust")
    assert flash.bmc.count["passwords"] == 0


def test_a_restart_may_have_a_limit_of_its_own(site):
    flash = Flash(site, "BIOS")
    flash.bmc.gate("boot")
    flash.start(restart_limit_s=2).ends("unknown", writes=1, saying="restart_limit_s")
