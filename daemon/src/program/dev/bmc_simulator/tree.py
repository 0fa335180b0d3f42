"""A BMC's Redfish resources by path, and functions that generate them."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterable, Sequence
from typing import Any

from .wire import Json

Tree = dict[str, Json]

ROOT = "/redfish/v1"
UPDATES = f"{ROOT}/UpdateService"
INVENTORY = f"{UPDATES}/FirmwareInventory"
TASKS = f"{ROOT}/TaskService/Tasks"
SESSIONS = f"{ROOT}/SessionService/Sessions"
MANAGER = f"{ROOT}/Managers/1"
LOGS = f"{MANAGER}/LogServices"
CHASSIS = f"{ROOT}/Chassis/1"
POWER = f"{CHASSIS}/Power"

FIVE_TARGETS = dict.fromkeys(["BMC", "BIOS", "CPLD", "NIC", "PSU"], "1.0")
RESET_TYPES = ("On", "ForceOff", "GracefulShutdown", "ForceRestart")
NO_OVERRIDE = {"BootSourceOverrideEnabled": "Disabled", "BootSourceOverrideTarget": "None"}


def link(path: str) -> Json:
    return {"@odata.id": path}


def collection(paths: Sequence[str]) -> Json:
    return {"Members": [link(path) for path in paths], "Members@odata.count": len(paths)}


def members(tree: Tree, path: str) -> list[str]:
    return [each["@odata.id"].rstrip("/") for each in tree.get(path, {}).get("Members", [])]


def moved(tree: Tree, old: str, new: str) -> Tree:
    """A copy in which the resource at `old`, and all below it, is at `new`."""
    tree = json.loads(json.dumps(tree).replace(old, new))
    tree[new]["Id"] = new.rpartition("/")[2]
    return tree


def offer_expansion(tree: Tree, everything: bool = True) -> None:
    flags = {"ExpandAll": everything, "Links": everything, "NoLinks": True, "Levels": True}
    tree[ROOT]["ProtocolFeaturesSupported"] = {"ExpandQuery": flags | {"MaxLevels": 1}}


def simple_update(tree: Tree) -> Any:
    return tree[UPDATES]["Actions"]["#UpdateService.SimpleUpdate"]


def declare_update(tree: Tree, required: Sequence[str] = (), **allowed: list[str]) -> None:
    """Lists SimpleUpdate's parameters in an ActionInfo, instead of in the action."""
    path, action = f"{UPDATES}/SimpleUpdateActionInfo", simple_update(tree)
    del action["TransferProtocol@Redfish.AllowableValues"]
    action["@Redfish.ActionInfo"] = path
    parameters: list[Json] = [{"Name": "ImageURI", "Required": True}]
    for name, values in allowed.items():
        parameters.append({"Name": name, "Required": name in required, "AllowableValues": values})
    tree[path] = {**link(path), "Parameters": parameters}


def _healthy() -> Json:
    return {"Status": {"State": "Enabled", "Health": "OK"}}


def _action(path: str, name: str, **allowed: Iterable[str]) -> Json:
    lists = {f"{key}@Redfish.AllowableValues": list(values) for key, values in allowed.items()}
    return {"Actions": {f"#{name}": {"target": f"{path}/Actions/{name}", **lists}}}


def _services() -> Tree:
    parts = ["Systems", "Managers", "Chassis", "UpdateService", "SessionService"]
    return {
        ROOT: {
            "RedfishVersion": "1.15.0",
            "Tasks": link(f"{ROOT}/TaskService"),
            **{name: link(f"{ROOT}/{name}") for name in parts},
        },
        f"{ROOT}/TaskService": {"Tasks": link(TASKS)},
        TASKS: collection([]),
        f"{ROOT}/SessionService": {"Sessions": link(SESSIONS)},
        f"{ROOT}/Managers": collection([MANAGER]),
        MANAGER: {
            "ManagerType": "BMC",
            "LogServices": link(LOGS),
            **_healthy(),
            **_action(MANAGER, "Manager.Reset", ResetType=["GracefulRestart"]),
        },
        LOGS: collection([f"{LOGS}/Sel"]),
        f"{LOGS}/Sel": {"LogEntryType": "SEL", "Entries": link(f"{LOGS}/Sel/Entries")},
        f"{LOGS}/Sel/Entries": collection([]),
        f"{ROOT}/Chassis": collection([CHASSIS]),
        CHASSIS: {"ChassisType": "RackMount", "Power": link(POWER), **_healthy()},
        POWER: {"PowerSupplies": [{"Name": f"Power Supply {at}", **_healthy()} for at in (1, 2)]},
        UPDATES: {
            "ServiceEnabled": True,
            "FirmwareInventory": link(INVENTORY),
            **_action(UPDATES, "UpdateService.SimpleUpdate", TransferProtocol=["HTTP"]),
        },
    }


def generate(
    serial: str,
    targets: Json | None = None,
    systems: Sequence[str] = ("1",),
    maker: str = "Acme",
    model: str = "R1",
    resets: Sequence[str] = RESET_TYPES,
) -> Tree:
    """`targets` maps each item's id to its version, or to its fields.

    An item such as `Node0.BIOS` belongs to the system `Node0`.
    """
    targets = FIVE_TARGETS if targets is None else targets
    tree = _services()
    tree[f"{ROOT}/Systems"] = collection([f"{ROOT}/Systems/{name}" for name in systems])
    for path in members(tree, f"{ROOT}/Systems"):
        tree[path] = {
            "Manufacturer": maker,
            "Model": model,
            "SerialNumber": serial,
            "UUID": str(uuid.uuid4()),
            "PowerState": "On",
            "Boot": {
                **NO_OVERRIDE,
                "BootSourceOverrideMode": "UEFI",
                "BootSourceOverrideTarget@Redfish.AllowableValues": ["None", "Pxe", "Hdd"],
            },
            "BootProgress": {"LastState": "OSRunning"},
            "Links": {"Chassis": [link(CHASSIS)], "ManagedBy": [link(MANAGER)]},
            **_healthy(),
            **_action(path, "ComputerSystem.Reset", ResetType=resets),
        }
    tree[INVENTORY] = collection([f"{INVENTORY}/{name}" for name in targets])
    for name, fields in targets.items():
        item = {"Updateable": True} | (fields if isinstance(fields, dict) else {"Version": fields})
        if owners := [each for each in systems if name.startswith(f"{each}.")]:
            item["RelatedItem"] = [link(f"{ROOT}/Systems/{each}") for each in owners]
        tree[f"{INVENTORY}/{name}"] = item
    for path, body in tree.items():
        name = path.rpartition("/")[2]
        tree[path] = {**link(path), "Id": name, "Name": name, **body}
    return tree
