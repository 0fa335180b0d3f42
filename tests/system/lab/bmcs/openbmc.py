"""OpenBMC, after the update service of bmcweb."""

import zlib

from bmc_simulator import tree
from bmc_simulator.bmc import Bmc
from bmc_simulator.tree import INVENTORY, ROOT, UPDATES, collection, link, members
from bmc_simulator.update import Update

MANAGER = f"{ROOT}/Managers/bmc"
BMC = "BMC image"
HOST = "Host image"
RELATED = {BMC: MANAGER, HOST: f"{ROOT}/Systems/system/Bios"}


class OpenBmcUpdate(Update):
    def _new_task(self):
        task = self.bmc.add_task(name="Task 0")
        task["Payload"] = {"HttpOperation": "POST", "TargetUri": f"{UPDATES}/update-multipart"}
        return task

    def _target_of(self, image):
        return image["target"]

    def _complete(self):
        is_deferred = self.request.get("@Redfish.OperationApplyTime", "OnReset") == "OnReset"
        if self.bmc.stages and is_deferred and self.stage == "writing":
            message = f"The task with Id '{self.task['Id']}' has been paused."
            self._set_task_state("Stopping", message, code="TaskEvent.1.0.TaskPaused")
        else:
            message = f"The task with Id '{self.task['Id']}' has completed."
            self._set_task_state("Completed", message, code="TaskEvent.1.0.TaskCompletedOK")

    def restarted(self, kinds):
        was_staged = self.stage == "staged"
        super().restarted(kinds)
        if was_staged and self.stage == "done":
            self._complete()


class OpenBmc(Bmc):
    """It takes only uploads, and an item's id is a hash that changes with the version.

    With `stages` a task pauses until the restart.
    """

    update_class = OpenBmcUpdate

    def __init__(self, farm, name, stages=False):
        resources = tree.generate(f"SN-{name}", {}, ["system"], "Acme", "Open Board")
        resources = tree.moved(resources, tree.MANAGER, MANAGER)
        resources[MANAGER] |= {"Model": "OpenBmc", "FirmwareVersion": "2.15.0"}
        del resources[UPDATES]["Actions"]
        resources[UPDATES]["HttpPushUri"] = f"{UPDATES}/update"
        resources[UPDATES]["MultipartHttpPushUri"] = f"{UPDATES}/update-multipart"
        super().__init__(farm, name, resources)
        self.stages = stages
        self.set_version(BMC, "2.15.0")
        self.set_version(HOST, "1.0.0")

    def set_version(self, target, version):
        if old := self.items.get(target):
            del self.tree[old["@odata.id"]]
        name = f"{zlib.crc32(f'{target} {version}'.encode()):08x}"
        item = link(f"{INVENTORY}/{name}") | {"Id": name, "Name": "Software Inventory"}
        item |= {"Description": target, "Version": version, "Updateable": True}
        item["RelatedItem"] = [link(RELATED[target])]
        self.items[target] = self.tree[item["@odata.id"]] = item
        self.tree[INVENTORY] = collection([each["@odata.id"] for each in self.items.values()])

    def _check_update(self, body):
        known = {"UpdateFile", "filename", "Targets", "@Redfish.OperationApplyTime"}
        if unknown := set(body) - known:
            return f"The property {min(unknown)} is unknown."
        allowed = [[path] for path in (MANAGER, *members(self.tree, INVENTORY))]
        if body.get("Targets") and body["Targets"] not in allowed:
            return f"The value {body['Targets']} has a format that Targets does not accept."
        return None
