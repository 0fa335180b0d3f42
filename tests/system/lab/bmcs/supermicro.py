"""Supermicro's BMC, after a recorded SYS-821GE-TNHR, bmclib and NVIDIA's libredfish."""

from . import tree
from .bmc import Bmc
from .tree import INVENTORY, MANAGER, ROOT, UPDATES, link
from .update import Update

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

    update_kind = SupermicroUpdate

    def __init__(self, farm, name, lists_items=True, fetches=True):
        made = tree.made_up(f"SN-{name}", TARGETS, maker="Supermicro", model="SYS-821GE-TNHR")
        made[ROOT]["Oem"] = {"Supermicro": {}}
        made[MANAGER] |= {"Model": "ASPEED", "FirmwareVersion": "01.01.06"}
        made[SYSTEM]["Bios"] = link(f"{SYSTEM}/Bios")
        made[f"{SYSTEM}/Bios"] = link(f"{SYSTEM}/Bios") | {"Id": "Bios"}
        made[UPDATES]["MultipartHttpPushUri"] = f"{UPDATES}/upload"
        items = [f"{INVENTORY}/{target}" for target in TARGETS] if lists_items else []
        protocols = ["HTTP", "HTTPS", "FTP"] if fetches else ["HTTPS", "FTP"]
        tree.declare_update(made, TransferProtocol=protocols, Targets=[MANAGER, SYSTEM, *items])
        tree.offer_expansion(made)
        super().__init__(farm, name, made)

    def _wrong_update(self, body):
        targets = body.get("Targets")
        if "UpdateFile" in body and targets not in [[each] for each in UPLOAD_TARGETS]:
            return f"Targets cannot be {targets}."
        return None
