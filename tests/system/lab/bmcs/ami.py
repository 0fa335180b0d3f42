"""AMI's MegaRAC on a Gigabyte board, after a recorded tree and the Firmware Action Service."""

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import ROOT, UPDATES
from bmc_simulator.update import Update

TARGETS = {"BMC": "12.84.13", "BIOS": "C27", "MB_CPLD1": "84"}
COMPONENTS = ["BMC", "BIOS", "MB_CPLD", "BPB_CPLD", "HPM_BMC", "HPM_BIOS", "HPM_SCP"]


class AmiUpdate(Update):
    def _new_task(self):
        self._show_progress("Downloading")
        return {}

    def _show_progress(self, status):
        self.bmc.show(self.request["UpdateComponent"], status)

    def _target_of(self, image):
        component = self.request["UpdateComponent"]
        return next((name for name in self.bmc.items if name.startswith(component)), component)

    async def _write(self):
        self._show_progress("Flashing")
        await super()._write()

    def _complete(self):
        self._show_progress("Completed")

    def fail(self, message):
        super().fail(message)
        self._show_progress(message)


class Ami(Bmc):
    """It takes `UpdateComponent` instead of `Targets`, and makes no task.

    `Script.fails` becomes the status of its update service.
    """

    update_class = AmiUpdate

    def __init__(self, farm, name):
        resources = tree.generate(f"SN-{name}", TARGETS, ["Self"], "GIGABYTE", "H262-Z63-00")
        resources = tree.moved(resources, tree.MANAGER, f"{ROOT}/Managers/Self")
        resources = tree.moved(resources, tree.CHASSIS, f"{ROOT}/Chassis/Self")
        resources[ROOT] |= {"Vendor": "AMI", "Product": "AMI Redfish Server", "Oem": {"Ami": {}}}
        allowed = {"TransferProtocol": ["HTTP", "FTP"], "UpdateComponent": COMPONENTS}
        tree.declare_update(resources, list(allowed), **allowed)
        tree.offer_expansion(resources)
        super().__init__(farm, name, resources)
        self.show("", "")

    def show(self, target, status):
        progress = {"UpdateTarget": target, "UpdateStatus": status, "FlashPercentage": ""}
        self.tree[UPDATES]["Oem"] = {"AMIUpdateService": {"UpdateInformation": progress}}
