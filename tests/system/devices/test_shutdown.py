"""A reboot asks a running system to shut down before it resets it."""

import re
import socket

import pytest

from lab.bmcs import wait_polls
from lab.cluster import wait_for
from lab.devices import new_name, register
from lab.ipmi import open_ipmi
from lab.site import open_site
from lab.sushy import open_sushy

GENTLE = ["GracefulShutdown", "On"]
INHIBITED = "Operation inhibited by APT"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def open_port(site):
    """The fields of a device whose system shows itself only by a port."""
    with socket.create_server((site.farm.host, 0), backlog=1000) as service:
        yield {"address": site.farm.host, "checks": [f"port:{service.getsockname()[1]}"]}


@pytest.fixture
def hung(site):
    """A machine that answers only pings. A wait for its `down_s` would outlast a test."""
    with socket.socket() as service:
        service.bind((site.farm.host, 0))
        bmc = site.machine(device={"checks": [f"port:{service.getsockname()[1]}"], "down_s": 600})
        bmc.host.at_boot = [service.listen]
        yield bmc


def inhibited(site, device=None, **shape):
    """A healthy machine whose reboot command fails."""
    bmc = site.farm.add(new_name(), ssh=True, **shape)
    bmc.host.ssh["reboot"] = ["sh", "-c", f"echo {INHIBITED} >&2; exit 1"]
    site.register([bmc], **{"down_s": 1} | (device or {}))
    return bmc


def reboot(cluster, bmc, **more):
    return cluster.exec("device_reboot", devices=bmc.name, **more)


def warns_of_reset(result, bmc):
    return any(re.search(f"{bmc.name}.*running.*reset", line) for line in result.warnings)


def test_a_system_is_reset_only_if_it_ignores_the_shutdown(site, cluster, open_port):
    obedient, deaf = site.machine(device=open_port), inhibited(site)
    deaf.host.ignores = {"GracefulShutdown"}
    result = cluster.exec("device_reboot", devices=[obedient.name, deaf.name]).check()
    assert obedient.host.resets == GENTLE
    assert deaf.host.resets == ["GracefulShutdown", "ForceRestart"]
    assert [result.output[bmc.name]["by"] for bmc in (obedient, deaf)] == ["shutdown", "reset"]
    assert warns_of_reset(result, deaf) and not warns_of_reset(result, obedient), result
    by_ssh, by_shutdown = result.output[deaf.name]["attempts"]
    assert INHIBITED in by_ssh and INHIBITED in str(result.warnings)
    assert "within 1 s" in by_shutdown


def test_a_hung_machine_is_reset_at_once(cluster, hung):
    assert not reboot(cluster, hung).check().warnings
    assert hung.host.resets == ["ForceRestart"]


@pytest.mark.long
def test_a_dry_run_shows_the_step_only_for_a_running_system(site, cluster, hung):
    def steps(bmc):
        return str(cluster.client.exec("device_reboot", {"devices": bmc.name}, dry_run=True).output)

    assert "ssh; then shutdown by redfish; then reset" in steps(inhibited(site))
    assert "shutdown" not in steps(hung)


@pytest.mark.long
def test_a_bmc_without_the_step_skips_it(site, cluster):
    bmc = inhibited(site, resets=["On", "ForceOff", "ForceRestart"])
    assert warns_of_reset(reboot(cluster, bmc).check(), bmc)
    assert bmc.host.resets == ["ForceRestart"]


@pytest.mark.long
def test_a_given_ladder_stays_as_it_is(site, cluster):
    bmc = inhibited(site, {"ladder": ["ssh", "reset"]})
    assert warns_of_reset(reboot(cluster, bmc).check(), bmc)
    cluster.output("device_set", devices=bmc.name, down_s=60)
    assert not reboot(cluster, bmc, ladder=["shutdown"]).check().warnings
    assert bmc.host.resets == ["ForceRestart", *GENTLE]


@pytest.mark.long
@pytest.mark.parametrize("obeys", [True, False])
@pytest.mark.parametrize("fault", ["denies_login", "stalls_login"])
def test_without_a_login_the_shutdown_comes_first_with_a_warning(site, cluster, fault, obeys):
    bmc = site.machine(ssh=True, device={"down_s": 60 if obeys else 1})
    bmc.host.ignores = set() if obeys else {"GracefulShutdown"}
    bmc.host.set_users("alice")
    assert reboot(cluster, bmc).name == "DECLINED"
    setattr(bmc.host, fault, True)
    bmc.host.at_boot = [lambda: setattr(bmc.host, fault, False)]
    assert "users" in str(reboot(cluster, bmc).check().warnings)
    assert bmc.host.resets == ["GracefulShutdown", "On" if obeys else "ForceRestart"]


@pytest.mark.long
def test_a_network_boot_survives_the_shutdown(site, cluster):
    bmc = inhibited(site, {"down_s": 10})
    reboot(cluster, bmc, boot="network").check()
    assert (bmc.host.resets, bmc.host.boot_sources) == (GENTLE, ["Pxe"])


def shutting_down(site, down_s=60, **fields):
    """A machine that has taken the request, and whose power stays on until the test cuts it."""
    device = {"ladder": ["shutdown", "reset"], "down_s": down_s} | fields
    bmc = site.machine(ssh=True, device=device)
    bmc.host.ignores = {"GracefulShutdown"}
    job = site.cluster.start("device_reboot", devices=bmc.name)
    wait_for("the request", lambda: bmc.host.resets)
    bmc.host.up = False
    return bmc, job


def assert_finishes_late(cluster, bmc, stop_services):
    """Asserts that a system may go off after `down_s`, and is then switched on."""
    bmc.host.ignores = {"GracefulShutdown"}
    # `down_s` begins with the BMC's answer, so the services stop before it.
    asked, job = bmc.gate("restart"), cluster.start("device_reboot", devices=bmc.name)
    asked.wait()
    stop_services()
    asked.open()
    wait_for("the request", lambda: bmc.host.resets)

    def is_awaited():
        assert bmc.host.resets == ["GracefulShutdown"]
        return "still shuts down" in str(cluster.client.info(job))

    wait_for("the end of down_s", is_awaited, pause=0.3)
    wait_polls(bmc, 3)
    bmc.host.lose_power()
    assert cluster.result(job).check().output[bmc.name]["by"] == "shutdown"
    assert (bmc.host.resets, bmc.host.up) == (GENTLE, True)


def test_a_slow_shutdown_is_not_reset(site, cluster):
    with socket.create_server((site.farm.host, 0), backlog=1000) as service, socket.socket() as new:
        address = service.getsockname()
        bmc = site.machine(device={"checks": [f"port:{address[1]}"], "down_s": 3})
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bmc.host.at_boot = [new.listen]

        def stop_service():
            service.close()
            new.bind(address)

        assert_finishes_late(cluster, bmc, stop_service)


@pytest.mark.long
def test_a_slow_shutdown_as_the_last_step_does_not_leave_the_machine_off(site, cluster):
    bmc = inhibited(site, {"ladder": ["ssh", "shutdown"], "down_s": 3})
    assert_finishes_late(cluster, bmc, lambda: setattr(bmc.host, "up", False))


@pytest.mark.long
def test_a_machine_that_hung_before_its_shutdown_does_not_get_up_s(cluster, hung):
    # A wait for `up_s` would outlast the test.
    cluster.output("device_set", devices=hung.name, down_s=1)
    hung.host.ignores = {"GracefulShutdown"}
    reboot(cluster, hung, ladder=["shutdown", "reset"]).check()
    assert hung.host.resets == ["GracefulShutdown", "ForceRestart"]


@pytest.mark.long
def test_a_system_that_hangs_in_its_shutdown_is_reset_after_up_s(site, cluster):
    bmc, job = shutting_down(site, down_s=5, up_s=10)
    cluster.result(job).check()
    assert bmc.host.resets == ["GracefulShutdown", "ForceRestart"]


@pytest.mark.long
def test_a_machine_is_switched_on_after_a_cancel(site, cluster):
    bmc, job = shutting_down(site)
    cluster.client.cancel(job)
    wait_polls(bmc, 3)
    bmc.host.lose_power()
    assert cluster.result(job).name == "CANCELLED"
    assert bmc.host.power == "On" and set(bmc.host.resets) == set(GENTLE)


@pytest.mark.long
@pytest.mark.parametrize("death", ["daemon", "machine"])
def test_a_machine_is_switched_on_after_the_masters_death(site, cluster, death):
    # A lost request is awaited for 110 s plus `down_s`.
    bmc, job = shutting_down(site, down_s=20)
    master = cluster.master()
    master.kill9()
    if death == "machine":
        master.kill_commands()
    bmc.host.lose_power()
    master.start()
    assert cluster.result(job, 300).check().output[bmc.name]["by"] == "shutdown"
    assert bmc.host.resets == GENTLE


@pytest.mark.long
def test_a_machine_that_goes_off_at_the_last_moment_is_switched_on(site, cluster):
    bmc, job = shutting_down(site, down_s=5, up_s=10)
    # The job waits for this task between its two steps.
    task = bmc.add_task("Running")
    wait_for("its wait", lambda: "writes firmware" in str(cluster.client.info(job)), pause=0.3)
    bmc.host.lose_power()
    bmc.forget_task(task["@odata.id"])
    cluster.result(job).check()
    assert bmc.host.resets == GENTLE


@pytest.mark.long
def test_a_job_that_fails_warns_of_a_late_shutdown(site, cluster):
    bmc = inhibited(site)
    bmc.host.ignores = {"GracefulShutdown", "ForceRestart", "ForceOff"}
    result = reboot(cluster, bmc)
    assert result.name == "FAILED" and "stays off" in str(result.warnings), result
    assert f"`tiebeam device power {bmc.name} --to on`" in str(result.warnings)
    assert bmc.host.resets[:5] == ["GracefulShutdown", "ForceRestart", "ForceOff", "On", "On"]


@pytest.mark.long
def test_ipmi_sim_shuts_a_system_without_ssh_down(cluster, tmp_path, open_port):
    with open_ipmi(tmp_path) as bmc:
        device = register(cluster, bmc, down_s=60, up_s=60, bmc={"answer_s": 30}, **open_port)
        assert cluster.output("device_reboot", devices=device)[device]["by"] == "shutdown"
        assert bmc.changes == ["shutdown 1", "power 1"]


@pytest.mark.long
def test_sushy_tools_shuts_a_system_without_ssh_down(cluster, tmp_path, open_port):
    device = new_name()
    with open_sushy(tmp_path, f"SN-{device}", {}) as bmc:
        cluster.output("device_set", open_port, devices=device, bmc={"address": bmc.address})
        cluster.output("device_trust", devices=device)
        assert cluster.output("device_reboot", devices=device)[device]["by"] == "shutdown"
    assert (tmp_path / "sushy.log").read_text().count("POST /redfish") == len(GENTLE)
