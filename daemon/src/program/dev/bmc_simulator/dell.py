"""Dell's iDRAC 8, 9 and 10, after a recorded R750 and Dell's iDRAC-Redfish-Scripting."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from . import tree
from .bmc import Actions, Bmc
from .farm import Farm
from .tree import INVENTORY, ROOT, TASKS, UPDATES, Tree, collection, link, members
from .update import Update
from .wire import Json, Response, error_response

MANAGER = f"{ROOT}/Managers/iDRAC.Embedded.1"
SYSTEM = f"{ROOT}/Systems/System.Embedded.1"
CHASSIS = f"{ROOT}/Chassis/System.Embedded.1"
JOBS = f"{ROOT}/JobService/Jobs"
OEM_JOBS = f"{MANAGER}/Oem/Dell/Jobs"
OLD_JOBS = f"{MANAGER}/Jobs"
JOB_SERVICE = f"{MANAGER}/Oem/Dell/DellJobService"
LIFECYCLE = f"{MANAGER}/Oem/Dell/DellLCService"

BIOS = "BIOS.Setup.1-1"
IDRAC = "iDRAC.Embedded.1-1"
CPLD = "CPLD.Embedded.1"
RAID = "RAID.SL.3-1"
PSU = "PSU.Slot.1"
BACKPLANE = "RAID.Backplane.Firmware.1"
DISK = "Disk.Bay.0:Enclosure.Internal.0-1"
DRIVERS = "DriverPack.Embedded.1:LC.Embedded.1"
PORTS = ("NIC.Embedded.1-1-1", "NIC.Embedded.2-1-1")
SLOT_PORTS = ("NIC.Slot.5-1", "NIC.Slot.5-2")
PCI_KEYS = ("VendorID", "DeviceID", "SubVendorID", "SubDeviceID")
MELLANOX = ("15B3", "A2D6", "15B3", "0128")


@dataclass
class Part:
    component: str
    # A name may hold the version.
    name: str
    version: str
    pci: tuple[str | None, ...] = (None,) * 4
    has_current: bool = False
    previous: str | None = None


PARTS = {
    BIOS: Part("159", "BIOS", "1.8.2", has_current=True, previous="1.7.5"),
    IDRAC: Part("25227", "Integrated Dell Remote Access Controller", "6.00.30.00"),
    CPLD: Part("27763", "System CPLD", "1.0.7"),
    RAID: Part("104298", "PERC H755 Front", "52.16.1-4405"),
    PSU: Part("108620", "Power Supply.Slot.1", "00.2A.2B"),
    BACKPLANE: Part("107649", "Backplane 1", "3.72", has_current=True),
    DISK: Part("0", "PCIe SSD in Slot 0 in Bay 1", "MA8F", ("144D", "A824", "1028", "2125")),
    DRIVERS: Part("18981", "Dell OS Driver Pack, {version}, A00", "21.03.10"),
    **dict.fromkeys(PORTS, Part("108255", "Broadcom Gigabit Ethernet", "22.00.6")),
    **dict.fromkeys(SLOT_PORTS, Part("0", "Mellanox Network Adapter", "24.35.10.12", MELLANOX)),
}
# Only the R750's id is from a recorded tree.
SYSTEM_IDS = {"R750": 0x090E, "R750xa": 0x090F, "R650": 0x0912, "R640": 0x0716, "R630": 0x0601}
MANAGERS = {8: ("13G", "2.60.60.60"), 9: ("15G", "6.00.30.00"), 10: ("17G", "1.20.25.00")}
MESSAGES = {
    "RED003": "Downloading package.",
    "JCP001": "Task successfully scheduled.",
    "PR19": "Job completed successfully.",
    "PR20": "Job in progress.",
    "PR35": "Power Supply slot 1 firmware update will be performed during next system reboot.",
    "RED007": "Unable to verify Update Package signature.",
    "RED017": "The DUP specified is not compatible with the target system.",
    "SUP0545": "To make the CPLD run with newly updated firmware, "
    "manually AC power cycle the server.",
}
# The standard's state and status for each of Dell's states.
STANDARD_STATES = {
    "Downloading": ("Running", "OK"),
    "Running": ("Running", "OK"),
    "Scheduled": ("Starting", "OK"),
    "Completed": ("Completed", "OK"),
    "Failed": ("Completed", "Critical"),
}


class Job:
    """One JID, which shows as a task and in each list of jobs."""

    def __init__(self, bmc: Idrac, number: int) -> None:
        self.bmc = bmc
        self.id = f"JID_{number:012}"
        self.state = ""
        self.task = link(f"{TASKS}/{self.id}")
        bmc.put(TASKS, self.id, self.task)

    def set_state(
        self, state: str, code: str, message: str | None = None, task_state: str | None = None
    ) -> None:
        self.state = state
        message = message or MESSAGES[code]
        standard, status = STANDARD_STATES[state]
        percent = 100 if standard == "Completed" else 0
        shared = {"Id": self.id, "Name": "Firmware Update: Generic", "PercentComplete": percent}
        own = shared | {"JobType": "FirmwareUpdate", "JobState": state}
        own |= {"MessageId": code, "Message": message}
        shared["Messages"] = [{"MessageId": f"IDRAC.2.7.{code}", "Message": message}]
        self.task.update(shared, TaskState=task_state or standard, TaskStatus=status)
        self.task.update(self.bmc.task_overrides, Oem={"Dell": own})
        for place in self.bmc.job_lists:
            body = shared | {"JobState": standard, "JobStatus": status} if place == JOBS else own
            self.bmc.put(place, self.id, link(f"{place}/{self.id}") | body)
        if standard == "Completed" and not self.bmc.keeps_ended_tasks:
            self.bmc.forget_task(self.task["@odata.id"])

    def delete(self) -> None:
        del self.bmc.jobs[self.id]
        for place in (TASKS, *self.bmc.job_lists):
            path = f"{place}/{self.id}"
            self.bmc.tree.pop(path, None)
            others = [each for each in members(self.bmc.tree, place) if each != path]
            self.bmc.tree[place] = collection(others)


class DellUpdate(Update):
    """A package names its part. If that needs the host's restart, the job is scheduled."""

    bmc: Idrac

    def _new_task(self) -> Json:
        self.job = self.bmc.add_job("Downloading", "RED003")
        return self.job.task

    def fail(self, message: str, code: str = "RED007") -> None:
        self.stage = "failed"
        if self.job.id in self.bmc.jobs:
            self.job.set_state("Failed", code, message)
        self.work.cancel()

    async def _run(self) -> None:
        bmc = self.bmc
        if not (image := await self._fetch()):
            self.fail("Unable to transfer the package.", "RED006")
            return
        self.target, self.version, self.restart = (
            image[key] for key in ("target", "version", "restart")
        )
        self.script = bmc.scripts.get(self.target, self.script)
        await bmc.passes("verify")
        if self.target not in bmc.parts or bmc.model not in image.get("models", [bmc.model]):
            self.fail(MESSAGES["RED017"], "RED017")
        elif self.script.fails and not bmc.fails_in_restart:
            self.fail(self.script.fails)
        elif self.restart == "outlet":
            bmc.writes.append((self.target, self.version))
            self.stage = "staged"
            # The sources do not say which message such a task has.
            self.job.set_state("Completed", "SUP0545", task_state="UserIntervention")
        elif self.restart == "host":
            await self._schedule()
        else:
            await self._apply()

    async def _schedule(self) -> None:
        self.stage = "staged"
        self.job.set_state("Scheduled", "PR35" if self.target == PSU else "JCP001")
        if self.request.get("@Redfish.OperationApplyTime") == "Immediate":
            await self.bmc.passes("own restart")
            self.bmc.host.start()

    async def _apply(self) -> None:
        self.stage = "writing"
        self.bmc.writes.append((self.target, self.version))
        self.job.set_state("Running", "PR20")
        await self.bmc.passes("write")
        self.stage = "staged"
        self.job.set_state("Completed", "PR19")
        self.restarted(("none",))
        if self.restart == "bmc":
            self.bmc.farm.spawn(self.bmc.reboot())

    def restarted(self, kinds: tuple[str, ...]) -> None:
        if self.stage == "staged" and self.restart == "host" and "host" in kinds:
            if self.script.fails:
                self.fail(self.script.fails, "PR21")
                return
            self.bmc.writes.append((self.target, self.version))
            self.job.set_state("Completed", "PR19")
        super().restarted(kinds)


def _resources(serial: str, model: str, generation: int, is_early: bool) -> Tree:
    resources = tree.generate(serial, {}, ["System.Embedded.1"], "Dell Inc.", f"PowerEdge {model}")
    resources = tree.moved(tree.moved(resources, tree.MANAGER, MANAGER), tree.CHASSIS, CHASSIS)
    product = "Integrated Dell Remote Access Controller"
    resources[ROOT] |= {"Vendor": "Dell", "Product": product, "Oem": {"Dell": {}}}
    family, version = ("14G", "3.21.21.21") if is_early else MANAGERS[generation]
    resources[MANAGER] |= {"Model": f"{family} Monolithic", "FirmwareVersion": version}
    del resources[SYSTEM]["BootProgress"]
    resources[UPDATES]["HttpPushUri"] = INVENTORY
    action = tree.simple_update(resources)
    if generation == 8:
        del action["TransferProtocol@Redfish.AllowableValues"]
    if generation == 8 or is_early:
        resources[MANAGER]["Links"] = {"Oem": {"Dell": {"Jobs": link(OLD_JOBS)}}}
        return resources
    action["TransferProtocol@Redfish.AllowableValues"] = ["HTTP", "NFS", "CIFS", "TFTP", "HTTPS"]
    times = ["Immediate", "OnReset", "OnStartUpdateRequest"]
    action["@Redfish.OperationApplyTimeSupport"] = {"SupportedValues": times}
    resources[UPDATES]["MultipartHttpPushUri"] = f"{UPDATES}/MultipartUpload"
    resources[SYSTEM]["Oem"] = {"Dell": {"DellSystem": {"SystemID": SYSTEM_IDS[model]}}}
    resources[ROOT]["JobService"] = link(f"{ROOT}/JobService")
    resources[f"{ROOT}/JobService"] = {"Jobs": link(JOBS)}
    services = {"Jobs": link(OEM_JOBS)}
    for path, verb in [(JOB_SERVICE, "DeleteJobQueue"), (LIFECYCLE, "GetRemoteServicesAPIStatus")]:
        name = path.rpartition("/")[2]
        services[name] = link(path)
        actions = {f"#{name}.{verb}": {"target": f"{path}/Actions/{name}.{verb}"}}
        resources[path] = link(path) | {"Actions": actions}
    resources[MANAGER]["Links"] = {"Oem": {"Dell": services}}
    tree.offer_expansion(resources)
    return resources


class Idrac(Bmc):
    """`parts` are keys of `PARTS`. An `early` iDRAC 9 has the ids and job list of an iDRAC 8.

    Further gates: `verify` after the download, and `own restart` before it restarts the host.
    """

    update_class = DellUpdate

    def __init__(
        self,
        farm: Farm,
        name: str,
        model: str = "R750",
        parts: Sequence[str] = (BIOS, IDRAC),
        generation: int = 9,
        early: bool = False,
    ) -> None:
        super().__init__(farm, name, _resources(f"SN-{name}", model, generation, early))
        self.model, self.generation = model, generation
        self.is_old = early or generation == 8
        self.parts = {fqdd: replace(PARTS[fqdd]) for fqdd in parts}
        self.jobs: dict[str, Job] = {}
        # The JobID of each DeleteJobQueue.
        self.clearings: list[str] = []

        # The caller may set these. Some releases delete a task as soon as its job has ended.
        self.keeps_ended_tasks = True
        self.job_lists = [OLD_JOBS] if self.is_old else [JOBS, OEM_JOBS]
        # Fields that every task has, whatever its job says.
        self.task_overrides: Json = {}
        # `Script.fails` applies when the scheduled job runs, not when the package is verified.
        self.fails_in_restart = False

        self.tree |= {place: collection([]) for place in self.job_lists}
        self._list_items()

    def put(self, place: str, name: str, body: Json) -> None:
        path = f"{place}/{name}"
        self.tree[path] = body
        self.tree[place] = collection(list(dict.fromkeys([*members(self.tree, place), path])))

    def add_job(self, state: str = "Scheduled", code: str = "JCP001") -> Job:
        job = Job(self, next(self._task_ids))
        self.jobs[job.id] = job
        job.set_state(state, code)
        return job

    def set_version(self, target: str, version: str) -> None:
        """One package updates all ports of an adapter."""
        written = PARTS[target]
        for fqdd, part in self.parts.items():
            if PARTS[fqdd] is written:
                part.previous = part.version if fqdd in (BIOS, IDRAC) else None
                part.version = version
        self._list_items()

    def _list_items(self) -> None:
        for path in members(self.tree, INVENTORY):
            del self.tree[path]
        self.tree[INVENTORY] = collection([])
        for fqdd, part in self.parts.items():
            if part.has_current:
                self._list_item("Current", fqdd, part.version)
            self.items[fqdd] = self._list_item("Installed", fqdd, part.version)
            if part.previous:
                self._list_item("Previous", fqdd, part.previous)

    def _list_item(self, kind: str, fqdd: str, version: str) -> Json:
        part = self.parts[fqdd]
        name = f"{kind}-{part.component}-{version}" + ("" if self.is_old else f"__{fqdd}")
        own = {"ComponentID": part.component} | dict(zip(PCI_KEYS, part.pci))
        own["Status"] = "Installed" if kind == "Installed" else "AvailableForInstallation"
        item = link(f"{INVENTORY}/{name}") | {"Id": name, "Name": part.name.format(version=version)}
        item |= {"SoftwareId": part.component, "Version": version, "Updateable": True}
        item["Oem"] = {"Dell": {"DellSoftwareInventory": own}}
        self.put(INVENTORY, name, item)
        return item

    def _check_update(self, body: Json) -> str | None:
        if self.generation == 8:
            return "The image must be uploaded to the inventory first."
        return None

    def _find_actions(self) -> Actions:
        found = super()._find_actions()
        for path, do in [(JOB_SERVICE, self._clear_queue), (LIFECYCLE, self._report_readiness)]:
            for action in self.tree.get(path, {}).get("Actions", {}).values():
                found[action["target"]] = action, do
        return found

    async def _report_readiness(self, _: Json) -> Response:
        return Response(200, {"LCStatus": "Ready", "RTStatus": "Ready", "Status": "Ready"})

    async def _clear_queue(self, body: Json) -> Response:
        wanted = body.get("JobID", "")
        if wanted not in ("JID_CLEARALL", "JID_CLEARALL_FORCE", *self.jobs):
            return error_response(400, "Invalid Job ID.")
        self.clearings.append(wanted)
        for job in list(self.jobs.values()):
            is_deletable = job.state != "Running" and wanted in ("JID_CLEARALL", job.id)
            if is_deletable or wanted == "JID_CLEARALL_FORCE":
                self._drop(job)
        info = {"MessageId": "IDRAC.2.7.SUP020", "Message": "The specified job was deleted"}
        return Response(200, {"@Message.ExtendedInfo": [info]})

    def _delete(self, path: str) -> Response:
        if not (job := self.jobs.get(path.rpartition("/")[2])):
            return super()._delete(path)
        self.deleted.append(path)
        if refused := self._injected_error("delete"):
            return refused
        self._drop(job)
        return Response(200, {})

    def _drop(self, job: Job) -> None:
        job.delete()
        for update in self.updates:
            if update.task is job.task and update.under_way:
                self.count["torn"] += update.stage == "writing"
                update.fail("The job was deleted.")
