"""Supermicro's BMC, after a recorded SYS-821GE-TNHR, bmclib and NVIDIA's libredfish."""

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import INVENTORY, MANAGER, ROOT, UPDATES, link
from bmc_simulator.update import Update

SYSTEM = f"{ROOT}/Systems/1"
TARGETS = {
    "BMC": {"Version": "01.01.06", "RelatedItem": [link(MANAGER)]},
    "BIOS": {"Version": "1.4", "RelatedItem": [link(f"{SYSTEM}/Bios")]},
    "CPLD_Motherboard": "F5.07.02",
}
UPLOAD_TARGETS = (MANAGER, f"{SYSTEM}/Bios", f"{INVENTORY}/CPLD_Motherboard")


class SupermicroUpdate(Update):
    def _target_of(self, image):
        aliases = {MANAGER: "BMC", SYSTEM: "BIOS", f"{SYSTEM}/Bios": "BIOS"}
        [path] = self.request.get("Targets") or [image["target"]]
        return aliases.get(path, path.rpartition("/")[2])


class Supermicro(Bmc):
    """Its action allows the manager and the system as targets, and with `lists_items` the items.

    An upload names the manager or the system's BIOS, whatever the action allows.
    """

    update_class = SupermicroUpdate

    def __init__(self, farm, name, lists_items=True, fetches=True):
        resources = tree.generate(f"SN-{name}", TARGETS, maker="Supermicro", model="SYS-821GE-TNHR")
        resources[ROOT]["Oem"] = {"Supermicro": {}}
        resources[MANAGER] |= {"Model": "ASPEED", "FirmwareVersion": "01.01.06"}
        resources[SYSTEM]["Bios"] = link(f"{SYSTEM}/Bios")
        resources[f"{SYSTEM}/Bios"] = link(f"{SYSTEM}/Bios") | {"Id": "Bios"}
        resources[UPDATES]["MultipartHttpPushUri"] = f"{UPDATES}/upload"
        items = [f"{INVENTORY}/{target}" for target in TARGETS] if lists_items else []
        protocols = ["HTTP", "HTTPS", "FTP"] if fetches else ["HTTPS", "FTP"]
        tree.declare_update(
            resources, TransferProtocol=protocols, Targets=[MANAGER, SYSTEM, *items]
        )
        tree.offer_expansion(resources)
        super().__init__(farm, name, resources)

    def _check_update(self, body):
        targets = body.get("Targets")
        if "UpdateFile" in body and targets not in [[each] for each in UPLOAD_TARGETS]:
            return f"Targets cannot be {targets}."
        return None
