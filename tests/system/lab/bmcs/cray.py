"""A node card of HPE's Cray EX, after a recorded EX425 and the Firmware Action Service."""

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import INVENTORY, ROOT, collection, link
from bmc_simulator.update import Update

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

    update_class = CrayUpdate

    def __init__(self, farm, name, enclosure="WNC"):
        resources = tree.generate(f"SN-{name}", TARGETS, ["Node0"], "HPE", "HPE CRAY EX425 (MILAN)")
        resources = tree.moved(tree.moved(resources, tree.MANAGER, MANAGER), tree.CHASSIS, NODE)
        resources[MANAGER]["Description"] = "Shasta Manager"
        resources[ENCLOSURE] = link(ENCLOSURE) | {"Id": "Enclosure", "ChassisType": "Enclosure"}
        resources[ENCLOSURE] |= {"Manufacturer": "HPE", "Model": enclosure}
        resources[f"{ROOT}/Chassis"] = collection([NODE, ENCLOSURE])
        allowed = {"TransferProtocol": ["HTTP", "HTTPS"]}
        allowed["Targets"] = [f"{INVENTORY}/{target}" for target in TARGETS]
        tree.declare_update(resources, ["TransferProtocol"], **allowed)
        super().__init__(farm, name, resources)
