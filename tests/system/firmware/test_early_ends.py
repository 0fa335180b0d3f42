"""Jobs that end, by a cancel or their limit, while the BMC has their image."""

import time

import pytest

from lab.bmcs import wait_polls
from lab.cluster import wait_for
from lab.flash import Flash


@pytest.mark.parametrize("point", ["write", "bmc_boot"])
def test_every_end_has_its_time_and_lets_go_of_its_lock(site, point):
    flash = Flash(site, "BMC")
    # The limit also counts the way to the gate.
    gate = flash.start_until(point, limit_s=40)
    flash.ends("unknown", writes=1)
    assert site.cluster.client.info(flash.job)["stages"]["finished"]
    gate.open()
    # The BMC opens its port a moment after the gate.
    wait_for(
        "the power", lambda: site.cluster.exec("device_power", devices=flash.device, to="on").ok
    )


def test_after_a_cancel_the_bmc_goes_on_and_the_device_is_held_until_that_is_on_record(site):
    flash = Flash(site)
    cluster = site.cluster
    cluster.output("device_release", devices=flash.device)
    write = flash.bmc.gate("write")
    whole = cluster.start("firmware_update", devices=flash.device, unseen=True, no_way_back=True)
    write.wait()
    flash.job = next(cluster.client.history(name="firmware_flash", limit=1))["job"]
    cluster.client.cancel(flash.job)
    flash.ends("unknown", writes=1)

    wait_polls(flash.bmc, 10)
    assert site.held(flash.device)
    assert (flash.bmc.deleted, flash.bmc.count["torn"]) == ([], 0)
    write.open()
    wait_for("the return", lambda: not site.held(flash.device))
    assert not cluster.result(whole).ok
    back = next(cluster.client.history(name="device_return", limit=1))
    assert cluster.result(back["job"]).output["versions"]["PSU"] == "2.0"


def test_a_machine_stays_out_while_its_bmc_may_write_without_a_task(site):
    # The return waits for 60 looks, which must outlast the test's next steps.
    flash = Flash(site, device={"look_s": 0.2}, task="none")
    cluster, client = site.cluster, site.cluster.client
    cluster.output("device_release", devices=flash.device)
    write = flash.bmc.gate("write")
    cluster.start("firmware_update", devices=flash.device, unseen=True, no_way_back=True)
    write.wait()
    flash.job = next(client.history(name="firmware_flash", limit=1))["job"]
    client.cancel(flash.job)
    flash.ends("unknown", writes=1)

    def waiting_return():
        assert site.held(flash.device)
        jobs = (record["job"] for record in client.history(name="device_return", limit=1))
        return [job for job in jobs if "its update may still go on" in str(client.info(job))]

    [back] = wait_for("the progress", waiting_return)
    write.open()
    assert cluster.result(back).check().output["versions"]["PSU"] == "2.0"
    assert not site.held(flash.device)


def test_a_cancel_during_the_shutdown_does_not_leave_the_machine_off(site):
    flash = Flash(site, "BIOS")
    shutdown = flash.start_until("restart")
    site.cluster.client.cancel(flash.job)
    shutdown.open()
    result = site.cluster.result(flash.job)
    assert flash.host.power == "On" or "left off" in result.description, result


def staged(site):
    """A job whose image waits in the BMC for a restart that is far away."""
    flash = Flash(site, "BIOS", image={"wait_s": 600}, pending=True)
    flash.bmc.add_task("Completed")
    flash.start()
    wait_for("the image", lambda: [each for each in flash.bmc.updates if each.stage == "staged"])
    flash.bmc.add_task("Pending", "Firmware Update: RAID")
    return flash


def test_of_a_bmcs_queue_only_the_own_waiting_task_is_deleted(site):
    flash = staged(site)
    site.cluster.client.cancel(flash.job)
    assert not site.cluster.result(flash.job).ok
    assert flash.bmc.deleted == [flash.bmc.updates[0].task["@odata.id"]]


def test_a_waiting_image_that_cannot_be_deleted_is_told(site):
    flash = staged(site)
    flash.bmc.refuses["delete"] = 405
    site.cluster.client.cancel(flash.job)
    flash.ends("unknown", writes=0, saying="next restart")


@pytest.mark.long
def test_a_new_master_does_not_begin_the_limit_anew(site):
    flash = Flash(site)
    flash.start_until("write", limit_s=15)
    node = site.cluster.nodes[0]
    # No master lives as long as the limit.
    for _ in range(8):
        time.sleep(4)
        if not flash.running:
            break
        node.kill9()
        node.start()
    assert not flash.running
    flash.ends("unknown", writes=1)
