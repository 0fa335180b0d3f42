"""Lenovo's XClarity Controller, after a recorded SR670 V2 and python-redfish-lenovo."""

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import INVENTORY, MANAGER, ROOT, UPDATES, collection, link, members
from bmc_simulator.update import Update

JOBS = f"{ROOT}/JobService/Jobs"
BACKUP = f"{INVENTORY}/BMC-Backup"
_BMC = {"Name": "Firmware:BMC", "SoftwareId": "BMC-TGBT-10", "RelatedItem": [link(MANAGER)]}
TARGETS = {
    "BMC-Primary": _BMC | {"Version": "42S-2.83"},
    "BMC-Backup": _BMC | {"Version": "42S-2.83"},
    "UEFI": {
        "Name": "Firmware:UEFI",
        "SoftwareId": "UEFI-U8E1-6",
        "Version": "22I-1.51",
        "RelatedItem": [link(f"{ROOT}/Systems/1/Bios")],
    },
}


class XccUpdate(Update):
    job = None

    def _target_of(self, image):
        if not image["target"].startswith("BMC"):
            return image["target"]
        return "BMC-Backup" if BACKUP in self.request.get("Targets", []) else "BMC-Primary"

    async def _write(self):
        if self.bmc.hands_over:
            self._hand_over()
        if self.target == "BMC-Backup":
            self.restart = "none"
        await super()._write()

    def _hand_over(self):
        name = f"JobR{self.task['Id']:0>6}-Update"
        path = f"{JOBS}/{name}"
        self.task["PercentComplete"] = 100
        message = f"The update operation has transitioned to the job at URI '{path}'."
        self._set_task_state("Completed", message, code="Update.1.0.OperationTransitionedToJob")
        self.task["Messages"][-1]["MessageArgs"] = [path]
        # From here on, progress shows in the job alone.
        self.job = self.task = link(path) | {"Id": name, "Name": name}
        self.bmc.tree[path] = self.job
        self.bmc.tree[JOBS] = collection([*members(self.bmc.tree, JOBS), path])

    def _set_task_state(self, state, message, status="OK", code="Update.1.0.UpdateInProgress"):
        super()._set_task_state(state, message, status, code)
        if self.job:
            self.job.update(JobState=self.job.pop("TaskState"))
            self.job.update(JobStatus=self.job.pop("TaskStatus"))


class Xcc(Bmc):
    """The file names its part, and only the backup BMC is a target.

    With `hands_over` the task ends once the file is verified, and a job writes.
    """

    update_class = XccUpdate

    def __init__(self, farm, name, hands_over=False, fetches=True):
        resources = tree.generate(
            f"SN-{name}", TARGETS, maker="Lenovo", model="ThinkSystem SR670 V2"
        )
        resources[ROOT] |= {"Vendor": "Lenovo", "JobService": link(f"{ROOT}/JobService")}
        resources |= {f"{ROOT}/JobService": {"Jobs": link(JOBS)}, JOBS: collection([])}
        resources[MANAGER]["Model"] = "Lenovo XClarity Controller"
        resources[UPDATES] |= {
            "MultipartHttpPushUri": "/mfwupdate",
            "MaxImageSizeBytes": 250_000_000,
        }
        action = tree.simple_update(resources)
        protocols = ["TFTP", "SFTP", "HTTP", "HTTPS"] if fetches else ["TFTP", "SFTP"]
        action["TransferProtocol@Redfish.AllowableValues"] = protocols
        action["Targets@Redfish.AllowableValues"] = [BACKUP]
        tree.offer_expansion(resources)
        super().__init__(farm, name, resources)
        self.hands_over = hands_over
