"""AMI's MegaRAC on a Gigabyte board, after a recorded tree and the Firmware Action Service."""

from . import tree
from .bmc import Bmc
from .tree import ROOT, UPDATES
from .update import Update

TARGETS = {"BMC": "12.84.13", "BIOS": "C27", "MB_CPLD1": "84"}
COMPONENTS = ["BMC", "BIOS", "MB_CPLD", "BPB_CPLD", "HPM_BMC", "HPM_BIOS", "HPM_SCP"]


class AmiUpdate(Update):
    def _new_task(self):
        self._show("Downloading")
        return {}

    def _show(self, status):
        self.bmc.show(self.request["UpdateComponent"], status)

    def _target_of(self, image):
        component = self.request["UpdateComponent"]
        return next((name for name in self.bmc.items if name.startswith(component)), component)

    async def _write(self):
        self._show("Flashing")
        await super()._write()

    def _complete(self):
        self._show("Completed")

    def fail(self, words):
        super().fail(words)
        self._show("Failed")


class Ami(Bmc):
    """It takes `UpdateComponent` instead of `Targets`, and makes no task."""

    update_kind = AmiUpdate

    def __init__(self, farm, name):
        made = tree.made_up(f"SN-{name}", TARGETS, ["Self"], "GIGABYTE", "H262-Z63-00")
        made = tree.moved(made, tree.MANAGER, f"{ROOT}/Managers/Self")
        made = tree.moved(made, tree.CHASSIS, f"{ROOT}/Chassis/Self")
        made[ROOT] |= {"Vendor": "AMI", "Product": "AMI Redfish Server", "Oem": {"Ami": {}}}
        allowed = {"TransferProtocol": ["HTTP", "FTP"], "UpdateComponent": COMPONENTS}
        tree.declare_update(made, list(allowed), **allowed)
        tree.offer_expansion(made)
        super().__init__(farm, name, made)
        self.show("", "")

    def show(self, target, status):
        progress = {"UpdateTarget": target, "UpdateStatus": status, "FlashPercentage": ""}
        self.tree[UPDATES]["Oem"] = {"AMIUpdateService": {"UpdateInformation": progress}}
