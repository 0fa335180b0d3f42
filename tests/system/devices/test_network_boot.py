"""`device_reboot boot: network`. A leftover override would wipe a disk at a later boot."""

import asyncio
import getpass
import os
import re
import ssl

import httpx
import pytest
import tiebeam
from bmc_simulator import tree
from bmc_simulator.wire import Response, error_response

from lab.bmcs import PASSWORD as BMC_PASSWORD
from lab.bmcs import USER, Bmc, wait_polls
from lab.cluster import PASSWORD, PATIENCE, need, wait_for
from lab.devices import new_name, register, status
from lab.ipmi import open_ipmi
from lab.site import open_site
from lab.sshd import write_script
from lab.sushy import open_sushy

ENABLED = "BootSourceOverrideEnabled"
TARGET = "BootSourceOverrideTarget"
MODE = "BootSourceOverrideMode"
ONCE = {ENABLED: "Once", TARGET: "Pxe"}
BMC_LOGIN = USER, BMC_PASSWORD
SYSTEM = f"{tree.ROOT}/Systems/1"
# `ipmi_sim` keeps only the boot device. If the file `flags` exists, it keeps the byte before that.
IPMITOOL = """\
cd {folder} || exit
echo "$*" >>calls
[ -e flags ] && case "$*" in
*"raw 0x00 0x08 0x05 "*) echo "$*" | sed 's/.*0x08 0x05 0x//; s/ .*//' >flags ;;
*"raw 0x00 0x09 0x05 "*) {program} "$@" | sed "s/ ../ $(cat flags)/3"; exit ;;
esac
exec {program} "$@"
"""


class Plain(Bmc):
    def __init__(self, farm, name):
        super().__init__(farm, name, tree.generate(f"SN-{name}"))
        self.boot = self.host.resource["Boot"]

    @property
    def is_armed(self):
        return self.boot[ENABLED] != "Disabled" and self.boot[TARGET] == "Pxe"


class WantsEtag(Plain):
    accepted = ('"17"',)

    async def _get(self, path):
        response = await super()._get(path)
        response.headers["ETag"] = '"17"'
        return response

    async def _patch(self, request):
        etag = request.headers.get("if-match")
        if etag not in self.accepted:
            return error_response(412 if etag else 428, "The precondition is not met.")
        return await super()._patch(request)


class WantsEtagWithoutQuotes(WantsEtag):
    accepted = ("17", "*")


class RefusesItsEtag(WantsEtag):
    accepted = (None,)


class HasSettings(Plain):
    """Only the pending settings take an override. The system shows it from the next reset on."""

    def __init__(self, farm, name):
        super().__init__(farm, name)
        self.boot = dict(self.boot)
        self.tree[f"{SYSTEM}/SD"] = {"Boot": self.boot}
        self.host.resource["@Redfish.Settings"] = {"SettingsObject": tree.link(f"{SYSTEM}/SD")}

    async def _patch(self, request):
        if request.path == SYSTEM:
            return error_response(400, "Use the pending settings.")
        return await super()._patch(request)

    async def _reset_host(self, host, body):
        if "reset" not in self.refuses:
            host.resource["Boot"] = self.boot
        return await super()._reset_host(host, body)


class DisablesOnlyWithMode(Plain):
    async def _patch(self, request):
        changes = request.body["Boot"]
        if changes.get(ENABLED) == "Disabled" and MODE not in changes:
            return error_response(400, f"{MODE} is missing.")
        return await super()._patch(request)


class IgnoresOverride(Plain):
    async def _patch(self, request):
        return Response(204)


class ObeysWithError(Plain):
    async def _patch(self, request):
        await super()._patch(request)
        return error_response(400, "An attribute depends on another.")


class ObeysWithoutResponse(Plain):
    async def _patch(self, request):
        response = await super()._patch(request)
        return response if len(self.patches) > 1 else None


class MakesItContinuous(Plain):
    async def _patch(self, request):
        if request.body["Boot"].get(ENABLED) == "Once":
            request.body["Boot"][ENABLED] = "Continuous"
        return await super()._patch(request)


class FallsBackToLegacy(Plain):
    async def _patch(self, request):
        self.boot[MODE] = "Legacy"
        return await super()._patch(request)


class DemandsEveryValue(Plain):
    async def _patch(self, request):
        if request.body["Boot"].keys() != {ENABLED, TARGET, MODE}:
            return error_response(400, "A required property is missing.")
        return await super()._patch(request)


class StaysLegacy(Plain):
    async def _patch(self, request):
        response = await super()._patch(request)
        self.boot[MODE] = "Legacy"
        return response


class StoresLater(Plain):
    """Responds with a task. The tasks run in order, once they have passed the gate `store`."""

    def __init__(self, farm, name):
        super().__init__(farm, name)
        self.delays["store"] = 0.5
        self.stored = 0
        self._turn = asyncio.Lock()

    async def _patch(self, request):
        task = self.add_task(name="Settings")
        self.farm.spawn(self._store(request.body["Boot"], task))
        return Response(202, task, {"Location": task["@odata.id"]})

    async def _store(self, changes, task):
        async with self._turn:
            await self.passes("store")
            self.boot |= changes
            task["TaskState"] = "Completed"
            self.stored += 1

    def wait_stored(self):
        wait_for("the end of all tasks", lambda: self.stored == len(self.patches))


class LockedInSelfTest(Plain):
    """Like iLO, which gives the reason only as a message id."""

    async def _patch(self, request):
        if self.host.power == "Off" or self.host.up:
            return await super()._patch(request)
        detail = {"MessageId": "iLO.2.14.UnableToModifyDuringSystemPOST"}
        error = {"message": "See ExtendedInfo.", "@Message.ExtendedInfo": [detail]}
        return Response(400, {"error": error})


@pytest.fixture(scope="module")
def ipmi_calls(tmp_path_factory):
    """A file with the arguments of each `ipmitool`, because `ipmi_sim` drops the boot flags."""
    file = tmp_path_factory.mktemp("bin") / "calls"
    script = IPMITOOL.format(folder=file.parent, program=need("ipmitool"))
    write_script(file.with_name("ipmitool"), script)
    return file


@pytest.fixture(scope="module")
def site(tmp_path_factory, ipmi_calls):
    path = {"PATH": f"{ipmi_calls.parent}:{os.environ['PATH']}"}
    commands = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": getpass.getuser()}
    with open_site(tmp_path_factory.mktemp("s"), 3, settings=commands, environment=path) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture(scope="module")
def bob(cluster):
    return cluster.user("bob", "exausers")


def machine(site, kind=Plain, **fields):
    """With a login, the boot id shows a restart at once."""
    return site.machine(kind=kind, ssh=True, device={"ladder": ["reset"]} | fields)


def reimage(cluster, device, **more):
    return cluster.exec("device_reboot", devices=device, boot="network", **more)


def post_reimage(cluster, device, user="admin"):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": (user, PASSWORD), "timeout": PATIENCE, "trust_env": False}
    query = {"task_name": "reimage", "tc_worker_id": device}
    return httpx.post(f"{cluster.master().url}/api/v1/jobs", params=query, **options)


def finish_task(cluster, response):
    assert response.status_code == 201, response.text
    cluster.result(response.json()["task_id"]).check()


def test_only_one_boot_is_from_the_network(site, cluster):
    bmc = machine(site, ladder=["ssh", "reset"])
    assert not reimage(cluster, bmc.name).check().warnings
    cluster.output("device_reboot", devices=bmc.name)
    assert bmc.host.boot_sources == ["Pxe", "Hdd"]
    # Some BMCs refuse any further property, even with its present value.
    assert bmc.patches == [{"Boot": ONCE}]


@pytest.mark.long
def test_each_of_several_machines_gets_the_mode(site, cluster):
    bmcs = [machine(site), machine(site)]
    reimage(cluster, [bmc.name for bmc in bmcs], boot_mode="legacy").check()
    for bmc in bmcs:
        assert bmc.patches == [{"Boot": ONCE}, {"Boot": ONCE | {MODE: "Legacy"}}]
        assert bmc.host.boot_sources == ["Pxe"]


def test_a_machine_that_is_off_boots_from_the_network(site, cluster):
    bmc = machine(site, ladder=["ssh", "reset", "cycle"])
    bmc.host.lose_power()
    reimage(cluster, bmc.name).check()
    assert bmc.host.boot_sources == ["Pxe"]


def test_a_dry_run_and_a_declined_call_set_nothing(site, cluster):
    bmc = machine(site)
    call = ["exec", "device_reboot", "devices:", bmc.name, "boot:", "network"]
    assert "network" in cluster.cli(*call, "--dry-run").stdout
    bmc.host.set_users("alice")
    assert "in use" in reimage(cluster, bmc.name).description
    assert not bmc.patches and not bmc.host.resets


def test_parameters_that_do_not_fit_are_refused(site, cluster):
    bmc = machine(site)
    with pytest.raises(tiebeam.InvalidParameter, match="network"):
        cluster.exec("device_reboot", devices=bmc.name, boot_mode="uefi")
    with pytest.raises(tiebeam.InvalidParameter, match="outlet"):
        reimage(cluster, bmc.name, ladder=["outlet"])


@pytest.mark.long
@pytest.mark.parametrize(
    "kind",
    [
        WantsEtag,
        WantsEtagWithoutQuotes,
        RefusesItsEtag,
        HasSettings,
        MakesItContinuous,
        ObeysWithError,
    ],
)
def test_an_unusual_bmc_boots_from_the_network_once(site, cluster, kind):
    bmc = machine(site, kind)
    reimage(cluster, bmc.name).check()
    assert bmc.host.boot_sources == ["Pxe"] and not bmc.is_armed


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "more"),
    [(FallsBackToLegacy, {}), (FallsBackToLegacy, {"boot_mode": "uefi"}), (DemandsEveryValue, {})],
)
def test_a_second_request_keeps_the_mode(site, cluster, kind, more):
    bmc = machine(site, kind)
    assert not reimage(cluster, bmc.name, **more).check().warnings
    assert bmc.patches == [{"Boot": ONCE}, {"Boot": ONCE | {MODE: "UEFI"}}]
    assert (bmc.host.boot_sources, bmc.boot[MODE]) == (["Pxe"], "UEFI")


@pytest.mark.long
def test_a_mode_that_cannot_be_set_restarts_nothing(site, cluster):
    bmc = machine(site, StaysLegacy)
    result = reimage(cluster, bmc.name)
    assert not result.ok and "Legacy" in result.description, result
    assert not bmc.host.resets and not bmc.is_armed


@pytest.mark.long
@pytest.mark.parametrize("kind", [FallsBackToLegacy, DemandsEveryValue, StoresLater])
def test_an_unusual_bmc_keeps_its_mode_when_the_override_is_taken_back(site, cluster, kind):
    bmc = machine(site, kind, down_s=1)
    bmc.refuses["reset"] = 400
    result = reimage(cluster, bmc.name)
    assert not result.ok and "lockdown" in result.description, result
    assert not bmc.is_armed and bmc.boot[MODE] == "UEFI"


@pytest.mark.long
def test_the_task_of_an_override_is_awaited(site, cluster):
    bmc = machine(site, StoresLater)
    reimage(cluster, bmc.name).check()
    bmc.wait_stored()
    assert bmc.host.boot_sources == ["Pxe"] and not bmc.is_armed


@pytest.mark.long
def test_an_override_that_is_stored_after_the_job_is_taken_back(site, cluster):
    bmc = machine(site, StoresLater)
    storing = bmc.gate("store")
    assert not reimage(cluster, bmc.name).ok
    storing.open()
    bmc.wait_stored()
    assert not bmc.host.resets and not bmc.is_armed


def hung_in_self_test(site):
    bmc = machine(site, LockedInSelfTest, ladder=["ssh", "reset", "cycle"], down_s=1, up_s=2)
    self_test = bmc.gate("post")
    bmc.host.reboot()
    self_test.wait()
    bmc.host.boot_sources.clear()
    # The next boot meets a new gate, which is open.
    bmc.gate("post").open()
    return bmc


@pytest.mark.long
def test_a_machine_that_hangs_in_its_self_test_gets_the_override_while_off(site, cluster):
    bmc = hung_in_self_test(site)
    reimage(cluster, bmc.name).check()
    assert (bmc.host.resets, bmc.host.boot_sources) == (["ForceOff", "On"], ["Pxe"])


@pytest.mark.long
def test_the_power_returns_after_a_cancel_while_off(site, cluster):
    bmc = hung_in_self_test(site)
    gate = bmc.gate("override")
    job = cluster.start("device_reboot", devices=bmc.name, boot="network")
    gate.wait()
    cluster.client.cancel(job)
    gate.open()
    assert cluster.result(job).name == "CANCELLED"
    assert (bmc.host.resets, bmc.host.boot_sources) == (["ForceOff", "On"], ["Hdd"])


@pytest.mark.long
def test_a_self_test_is_not_cut_without_the_step_cycle(site, cluster):
    bmc = hung_in_self_test(site)
    result = reimage(cluster, bmc.name, ladder=["ssh", "reset"])
    assert not result.ok and "UnableToModifyDuringSystemPOST" in result.description, result
    assert not bmc.host.resets


@pytest.mark.long
def test_the_power_returns_if_the_override_is_refused_while_off(site, cluster):
    bmc = hung_in_self_test(site)
    bmc.refuses["boot"] = 400
    result = reimage(cluster, bmc.name)
    assert not result.ok and "lockdown" in result.description, result
    assert (bmc.host.resets, bmc.host.power) == (["ForceOff", "On"], "On")


def test_a_refused_override_restarts_nothing(site, cluster):
    bmc = machine(site, ladder=["ssh", "reset", "cycle"])
    bmc.refuses["boot"] = 400
    result = reimage(cluster, bmc.name)
    assert not result.ok and "lockdown" in result.description
    assert not bmc.host.resets


@pytest.mark.long
def test_an_ignored_override_restarts_nothing(site, cluster):
    bmc = machine(site, IgnoresOverride)
    assert not reimage(cluster, bmc.name).ok
    assert bmc.patches and not bmc.host.resets


def test_a_system_without_overrides_is_not_restarted(site, cluster):
    bmc = machine(site)
    bmc.boot.clear()
    result = reimage(cluster, bmc.name)
    assert not result.ok and not result.warnings, result
    assert not bmc.host.resets


@pytest.mark.long
def test_an_unconfirmed_override_is_used_or_taken_back(site, cluster):
    bmc = machine(site, ObeysWithoutResponse)
    result = reimage(cluster, bmc.name)
    assert bmc.patches and not bmc.is_armed, result
    assert bmc.host.boot_sources == (["Pxe"] if result.ok else [])


@pytest.mark.long
@pytest.mark.parametrize("kind", [Plain, HasSettings, DisablesOnlyWithMode])
def test_a_refused_reset_takes_the_override_back(site, cluster, kind):
    bmc = machine(site, kind, down_s=1)
    bmc.refuses["reset"] = 400
    result = reimage(cluster, bmc.name)
    assert not result.ok and {"Boot": ONCE} in bmc.patches
    assert not bmc.is_armed, result


@pytest.mark.long
def test_a_failure_restores_the_earlier_override_and_mode(site, cluster):
    bmc = machine(site, down_s=1)
    bmc.boot |= {ENABLED: "Continuous", TARGET: "Hdd"}
    before = dict(bmc.boot)
    bmc.refuses["reset"] = 400
    assert not reimage(cluster, bmc.name, boot_mode="legacy").ok
    assert bmc.patches and bmc.boot == before


def test_the_old_system_with_an_unused_override_is_a_failure(site, cluster):
    bmc = machine(site, ladder=["ssh", "reset"])
    # A restart by kexec skips the firmware.
    bmc.host.start = lambda: site.farm.spawn(bmc.host.on_up())
    result = reimage(cluster, bmc.name)
    assert result.name == "FAILED" and "network" in result.description, result
    assert bmc.patches and not bmc.is_armed and bmc.host.resets == ["ssh"]


@pytest.mark.long
def test_a_new_system_passes_although_its_bmc_keeps_the_override(site, cluster):
    bmc = machine(site)
    bmc.host.at_boot = [bmc.host.install, lambda: bmc.boot.update(ONCE)]
    reimage(cluster, bmc.name).check()
    assert bmc.host.boot_sources == ["Pxe"] and not bmc.is_armed


@pytest.mark.long
def test_without_a_login_an_unused_override_only_warns(site, cluster):
    bmc = site.machine(kind=Plain, device={"ladder": ["cycle"]})
    cluster.output("device_set", devices=bmc.name, checks=[f"port:{bmc.port}"])
    bmc.host.at_boot = [lambda: bmc.boot.update(ONCE)]
    assert "disk" in " ".join(reimage(cluster, bmc.name).check().warnings)
    assert not bmc.is_armed


@pytest.mark.long
def test_an_override_that_cannot_be_taken_back_is_reported(site, cluster):
    bmc = machine(site, down_s=1, bmc={"answer_s": 30})
    gate = bmc.gate("override")
    job = cluster.start("device_reboot", devices=bmc.name, boot="network")
    gate.wait()
    bmc.refuses |= {"reset": 400, "boot": 400}
    gate.open()
    result = cluster.result(job)
    assert not result.ok and "network" in " ".join(result.warnings), result


@pytest.mark.parametrize("point", ["override", "boot"])
def test_cancel_takes_the_override_back(site, cluster, point):
    bmc = machine(site, bmc={"answer_s": 30})
    gates = {name: bmc.gate(name) for name in ("override", "boot")}
    if point == "boot":
        gates["override"].open()
    job = cluster.start("device_reboot", devices=bmc.name, boot="network")
    gates[point].wait()
    assert bmc.is_armed
    cluster.client.cancel(job)
    gates["override"].open()
    result = cluster.result(job)
    assert not result.ok and not bmc.is_armed, result


@pytest.mark.long
def test_a_slow_installer_gets_no_second_reset(site, cluster):
    bmc = machine(site, ladder=["reset", "cycle"], down_s=1, up_s=2)
    bmc.gate("post")
    assert not reimage(cluster, bmc.name).ok
    assert (bmc.host.resets, bmc.host.boot_sources) == (["ForceRestart"], ["Pxe"])


def test_a_restart_that_no_probe_saw_is_not_repeated(site, cluster):
    bmc = site.machine(kind=Plain, device={"down_s": 1})
    # This port stays open, like that of a machine which restarts between two probes.
    cluster.output("device_set", devices=bmc.name, checks=[f"port:{bmc.port}"])
    reimage(cluster, bmc.name)
    assert bmc.host.boot_sources == ["Pxe"] and not bmc.is_armed


@pytest.mark.long
def test_a_step_without_effect_is_followed_by_the_next(site, cluster):
    bmc = machine(site, ladder=["ssh", "reset"], down_s=2)
    bmc.host.ignores.add("ssh")
    reimage(cluster, bmc.name).check()
    assert (bmc.host.resets, bmc.host.boot_sources) == (["ssh", "ForceRestart"], ["Pxe"])


def test_the_new_host_key_is_pinned(site, cluster):
    bmc = machine(site)
    pins = cluster.client.config_get(f"devices/{bmc.name}/pins")
    gate = bmc.gate("post")
    job = cluster.start("device_reboot", devices=bmc.name, boot="network")
    gate.wait()
    bmc.host.install()
    gate.open()
    cluster.result(job).check()
    assert cluster.client.config_get(f"devices/{bmc.name}/pins") != pins
    assert status(cluster, bmc.name, "ssh")["ssh"] == "ok"
    assert bmc.host.resets == ["ForceRestart"]


def test_a_permit_must_name_the_network_boot(site, cluster, bob):
    bmc = machine(site)
    call = {"devices": bmc.name, "boot": "network"}
    others = ["device_reboot", "device_reboot/maintenance", "device_power", "device_run"]
    cluster.output("permit_issue", to="bob", may=others, devices=bmc.name)
    with pytest.raises(tiebeam.Forbidden):
        bob.exec("device_reboot", call)
    assert post_reimage(cluster, bmc.name, "bob").status_code == 403
    assert not bmc.patches

    may = ["device_reboot/network"]
    cluster.output("permit_issue", to="bob", may=may, devices=bmc.name, uses=1)
    finish_task(cluster, post_reimage(cluster, bmc.name, "bob"))
    assert bmc.host.boot_sources == ["Pxe"]
    with pytest.raises(tiebeam.Forbidden):
        bob.exec("device_reboot", call)


def test_the_task_reimage_prefers_a_program_of_the_site(site, cluster, tmp_path):
    bmc = machine(site)
    program = {"what": "program", "name": "reimage"}
    fields = {"argv": ["/bin/sh", "-c", f": >{tmp_path}/ran"], "acts": True}
    cluster.output("device_define", program | {"as": fields})
    try:
        finish_task(cluster, post_reimage(cluster, bmc.name))
    finally:
        cluster.output("device_undefine", program)
    assert (tmp_path / "ran").exists() and not bmc.patches
    finish_task(cluster, post_reimage(cluster, bmc.name))
    assert bmc.host.boot_sources == ["Pxe"]


@pytest.mark.long
def test_sushy_tools_boots_from_the_network(cluster, tmp_path):
    device = new_name()
    with open_sushy(tmp_path, f"SN-{device}", {}) as bmc:
        cluster.output("device_set", devices=device, bmc={"address": bmc.address})
        cluster.output("device_trust", devices=device)
        result = reimage(cluster, device, boot_mode="legacy", ladder=["cycle"]).check()
        tls = ssl.create_default_context(cafile=tmp_path / "authority.pem")
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        options = {"verify": tls, "auth": BMC_LOGIN, "timeout": PATIENCE, "trust_env": False}
        system = httpx.get(f"https://{bmc.address}{tree.ROOT}/Systems/{bmc.uuid}", **options).json()
    assert (system["Boot"][TARGET], system["Boot"][MODE]) == ("Pxe", "Legacy")
    writes = re.findall(r"(PATCH|POST) /redfish", (tmp_path / "sushy.log").read_text())
    assert (writes, system["PowerState"]) == (["PATCH", "PATCH", "POST", "POST"], "On")
    # This emulator makes every override continuous.
    assert "Continuous" in " ".join(result.warnings), result


def test_ipmi_sim_boots_from_the_network(cluster, tmp_path, ipmi_calls):
    ipmi_calls.write_text("")
    with open_ipmi(tmp_path) as bmc:
        device = register(cluster, bmc, ladder=["cycle"], down_s=60, up_s=60, bmc={"answer_s": 30})
        reimage(cluster, device).check()
        assert bmc.changes == ["boot pxe", "power 0", "power 1"]
    # In IPMI 2.0, table 28-14, option 3 stops the timeout of 60 s, and 0xa0 is "once, by UEFI".
    options = re.findall(r"raw 0x00 0x08 (\w+ \w+)", ipmi_calls.read_text())
    assert options == ["0x03 0x0a", "0x05 0xa0"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("refused", "changes"),
    [("boot", []), ("power", ["boot pxe", "boot none"])],
    ids=["boot", "power"],
)
def test_a_refusal_by_ipmi_leaves_no_override(cluster, tmp_path, ipmi_calls, refused, changes):
    ipmi_calls.write_text("")
    with open_ipmi(tmp_path) as bmc:
        device = register(cluster, bmc, ladder=["cycle"], bmc={"answer_s": 30})
        bmc.refuse(refused)
        assert not reimage(cluster, device, boot_mode="legacy").ok
        assert bmc.changes == changes
    assert "0x05 0x80 0x04" in ipmi_calls.read_text()


@pytest.mark.long
@pytest.mark.parametrize("obeys", [False, True])
def test_ipmi_restores_a_permanent_override(site, cluster, tmp_path, ipmi_calls, request, obeys):
    flags = ipmi_calls.with_name("flags")
    # Valid, for all boots, by UEFI.
    flags.write_text("e0\n")
    request.addfinalizer(flags.unlink)
    with open_ipmi(tmp_path) as bmc:
        (tmp_path / "boot").write_text("pxe")
        device = register(cluster, bmc, ladder=["cycle"], bmc={"answer_s": 30})
        if obeys:
            # Only a login or a port shows that the firmware has read the override.
            door = {"address": site.farm.host, "checks": [f"port:{site.farm.add(device).port}"]}
            cluster.output("device_set", door, devices=device, down_s=60, up_s=60)
        else:
            bmc.refuse("power")
        assert reimage(cluster, device).ok == obeys
        assert (bmc.changes[-1], flags.read_text()) == ("boot pxe", "e0\n")


@pytest.mark.long
def test_one_network_boot_when_the_master_is_killed(site, cluster):
    master = cluster.master()
    via = next(node.name for node in cluster.nodes if node is not master)
    points = ("override", "restart", "boot", "post")
    bmcs = [machine(site, via=[via], bmc={"answer_s": 30}) for _ in points]
    gates = [bmc.gate(point) for bmc, point in zip(bmcs, points, strict=True)]
    jobs = [cluster.start("device_reboot", devices=bmc.name, boot="network") for bmc in bmcs]
    for gate in gates:
        gate.wait()
    master.kill9()
    try:
        cluster.master()
        # The new master meets a machine that has used its override, and must not set it again.
        wait_polls(bmcs[-1], 1)
        for gate in gates:
            gate.open()
        for point, bmc, job in zip(points, bmcs, jobs, strict=True):
            cluster.result(job).check()
            assert (bmc.host.resets, bmc.host.boot_sources) == (["ForceRestart"], ["Pxe"]), point
            assert not bmc.is_armed, point
        assert len(bmcs[-1].patches) == 1
    finally:
        master.start()
