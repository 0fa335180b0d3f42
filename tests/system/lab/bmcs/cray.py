"""A node card of HPE's Cray EX, after a recorded EX425 and the Firmware Action Service."""

from . import tree
from .bmc import Bmc
from .tree import INVENTORY, ROOT, collection, link
from .update import Update

MANAGER = f"{ROOT}/Managers/BMC"
NODE = f"{ROOT}/Chassis/Node0"
ENCLOSURE = f"{ROOT}/Chassis/Enclosure"
TARGETS = {
    "BMC": {"Version": "nc.1.6.16", "SoftwareId": "nc:*:*:*"},
    "Recovery": "nc.1.6.16",
    "Node0.BIOS": "ex425.bios-1.6.1",
}


class CrayUpdate(Update):
    def _new_task(self):
        return {}


class CrayEx(Bmc):
    """Its system says HPE, as a ProLiant does. The model that images name is the enclosure's."""

    update_kind = CrayUpdate

    def __init__(self, farm, name, enclosure="WNC"):
        made = tree.made_up(f"SN-{name}", TARGETS, ["Node0"], "HPE", "HPE CRAY EX425 (MILAN)")
        made = tree.moved(tree.moved(made, tree.MANAGER, MANAGER), tree.CHASSIS, NODE)
        made[MANAGER]["Description"] = "Shasta Manager"
        made[ENCLOSURE] = link(ENCLOSURE) | {"Id": "Enclosure", "ChassisType": "Enclosure"}
        made[ENCLOSURE] |= {"Manufacturer": "HPE", "Model": enclosure}
        made[f"{ROOT}/Chassis"] = collection([NODE, ENCLOSURE])
        allowed = {"TransferProtocol": ["HTTP", "HTTPS"]}
        allowed["Targets"] = [f"{INVENTORY}/{target}" for target in TARGETS]
        tree.declare_update(made, ["TransferProtocol"], **allowed)
        super().__init__(farm, name, made)
