"""HPE's iLO 5, after recorded trees, HPE's API reference and ilorest."""

import io
import zipfile

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import MANAGER, ROOT, UPDATES
from bmc_simulator.update import Update
from bmc_simulator.wire import Response

ILO = "iLO 5"
ROM = "System ROM"
CPLD = "System Programmable Logic Device"
# The board's GUID is a target of both the ROM and the CPLD. Only the class tells them apart.
BOARD = "00000000-0000-0000-0000-00000000021c"
# Version, target and device class.
PARTS = {
    ILO: (
        "2.55 Oct 01 2021",
        "4764a662-b342-4fc7-9ce9-258c5d99e815",
        "2f317b9d-c9e3-4d76-bff6-b9d0d085a952",
    ),
    ROM: ("A47 v2.52 (10/29/2021)", BOARD, "aa148d2e-6e09-453e-bc6f-63baa5f5ccc4"),
    CPLD: ("0x0F", BOARD, "b1ad439a-9dd1-41c1-a496-2da9313f1f07"),
}
FAILURE = {"MessageId": "iLO.2.14.UpdateFailed", "MessageArgs": ["50"]}


class IloUpdate(Update):
    def _new_task(self):
        self._show_progress("Uploading")
        return super()._new_task() if self.bmc.has_tasks else {}

    def _show_progress(self, state, **more):
        if self.bmc.shows_progress or state in ("Complete", "Error"):
            self.bmc.show(state, **more)

    def _unpack(self, file):
        if not file.startswith(b"PK"):
            return file
        with zipfile.ZipFile(io.BytesIO(file)) as package:
            return package.read(next(name for name in package.namelist() if name != "payload.json"))

    async def _write(self):
        self._show_progress("Updating")
        await super()._write()
        if self.stage == "staged" and self.target == ILO:
            self.bmc.farm.spawn(self.bmc.reboot())

    def _complete(self):
        super()._complete()
        self._show_progress("Complete")

    def fail(self, message):
        super().fail(message)
        self._show_progress("Error", Result=FAILURE)


class Ilo(Bmc):
    """The update service has the state of an update. Only with `tasks` is there a task, too."""

    update_class = IloUpdate

    def __init__(self, farm, name, tasks=False):
        targets = {}
        for number, (part, (version, target, device_class)) in enumerate(PARTS.items(), 1):
            own = {"Targets": [target], "DeviceClass": device_class}
            targets[str(number)] = {"Name": part, "Version": version, "Oem": {"Hpe": own}}
        model = "ProLiant XL675d Gen10 Plus"
        resources = tree.generate(f"SN-{name}", targets, maker="HPE", model=model)
        resources[ROOT] |= {"Vendor": "HPE", "Product": model, "Oem": {"Hpe": {}}}
        resources[MANAGER] |= {"Model": "iLO 5", "FirmwareVersion": "iLO 5 v2.55"}
        resources[UPDATES]["HttpPushUri"] = "/cgi-bin/uploadFile"
        tree.simple_update(resources)["TransferProtocol@Redfish.AllowableValues"] = [
            "HTTP",
            "HTTPS",
        ]
        tree.offer_expansion(resources, everything=False)
        super().__init__(farm, name, resources)
        del self.host.resource["BootProgress"]
        self.items = {item["Name"]: item for item in self.items.values()}
        self.has_tasks = tasks
        # Without this, an update is over between two looks.
        self.shows_progress = True
        self.show("Idle")

    def show(self, state, **more):
        self.tree[UPDATES]["Oem"] = {"Hpe": {"State": state} | more}

    async def _get(self, path):
        step = "FinishedPost" if self.host.up else "InPost"
        step = "PowerOff" if self.host.power == "Off" else step
        self.host.resource["Oem"] = {"Hpe": {"PostState": step}}
        return await super()._get(path)

    def _accepted(self, update):
        if update.task:
            return Response(202, update.task, {"Location": update.task["@odata.id"]})
        info = [{"MessageId": "Base.1.4.Success"}]
        return Response(200, {"error": {"@Message.ExtendedInfo": info}})
