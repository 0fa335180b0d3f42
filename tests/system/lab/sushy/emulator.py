"""sushy-tools with an update service that fetches images and has tasks. Its own does neither.

Logins, systems, managers, chassis and power are those of sushy-tools. The current folder is shared
with the test: `writes` gets a line for each image, and no writing ends while `pause` exists.
"""

import hashlib
import json
import threading
import time
import urllib.request
from pathlib import Path
from types import SimpleNamespace

from flask import request
from sushy_tools.emulator import main
from sushy_tools.emulator.resources.systems import fakedriver

UPDATES = "/redfish/v1/UpdateService"
INVENTORY = f"{UPDATES}/FirmwareInventory"
TASKS = "/redfish/v1/TaskService/Tasks"

app = main.app
tasks = {}
# The versions that run from the machine's next start.
staged = {}


def resource(path, kind, version, **fields):
    name = path.rpartition("/")[2]
    head = {"@odata.id": path, "@odata.type": f"#{kind}.{version}.{kind}"}
    return head | {"Id": name, "Name": name} | fields


def collection(path, kind, names):
    head = {"@odata.id": path, "@odata.type": f"#{kind}Collection.{kind}Collection", "Name": kind}
    members = [{"@odata.id": f"{path}/{name}"} for name in names]
    return head | {"Members": members, "Members@odata.count": len(members)}


def refusal(status, words):
    return {"error": {"code": "Base.1.0.GeneralError", "message": words}}, status


def update_service():
    action = {
        "target": f"{UPDATES}/Actions/UpdateService.SimpleUpdate",
        "TransferProtocol@Redfish.AllowableValues": ["HTTP"],
    }
    return resource(UPDATES, "UpdateService", "v1_8_0") | {
        "ServiceEnabled": True,
        "FirmwareInventory": {"@odata.id": INVENTORY},
        "Actions": {"#UpdateService.SimpleUpdate": action},
    }


@app.get(INVENTORY)
def inventory():
    return collection(INVENTORY, "SoftwareInventory", app.config["VERSIONS"])


@app.get(f"{INVENTORY}/<name>")
def item(name):
    version = app.config["VERSIONS"][name]
    return resource(request.path, "SoftwareInventory", "v1_2_0", Version=version, Updateable=True)


@app.get(TASKS)
def all_tasks():
    return collection(TASKS, "Task", list(tasks))


@app.get(f"{TASKS}/<int:number>")
def one_task(number):
    return tasks.get(number) or refusal(404, "There is no such task.")


@app.get("/redfish/v1/TaskService/TaskMonitors/<int:number>")
def monitor(number):
    """As the standard has it, a monitor ends with the answer of the action, not with the task."""
    task = tasks[number]
    if task["TaskState"] == "Exception":
        return refusal(400, task["Messages"][0]["Message"])
    return (task, 202) if task["TaskState"] == "Running" else ("", 204)


def simple_update():
    if any(task["TaskState"] == "Running" for task in tasks.values()):
        return refusal(503, "Another update is in progress.")
    number = 100 + len(tasks)
    place = f"/redfish/v1/TaskService/TaskMonitors/{number}"
    task = resource(f"{TASKS}/{number}", "Task", "v1_4_3", Name="Firmware Update", Messages=[])
    task.update(TaskState="Running", TaskStatus="OK", PercentComplete=0, TaskMonitor=place)
    tasks[number] = task
    threading.Thread(target=write, args=(task, request.json["ImageURI"])).start()
    return task, 202, {"Location": place}


def write(task, url):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as answer:
            content = answer.read()
        if hashlib.sha256(content[:-32]).digest() != content[-32:]:
            raise ValueError("The image is not signed.")
    except (OSError, ValueError) as error:
        message = {"MessageId": "Update.1.0.VerificationFailed", "Message": str(error)}
        task.update(Messages=[message], TaskStatus="Critical", TaskState="Exception")
        return
    image = json.loads(content.partition(b"\n")[0])
    task["PercentComplete"] = 64
    with open("writes", "a") as writes:
        print(image["target"], image["version"], file=writes)
    while Path("pause").exists():
        time.sleep(0.1)
    versions = staged if image["restart"] == "host" else app.config["VERSIONS"]
    versions[image["target"]] = image["version"]
    task.update(PercentComplete=100, TaskState="Completed")


@app.after_request
def complete(answer):
    """Adds what sushy-tools leaves out, and lets a start take the staged versions."""
    more = {
        "root_resource": {"Tasks": {"@odata.id": "/redfish/v1/TaskService"}},
        "system_resource": app.config["SYSTEM"],
    }
    if answer.status_code == 200 and request.endpoint in more:
        answer.data = json.dumps(answer.json | more[request.endpoint])
    is_reset = answer.status_code == 204 and request.path.endswith("ComputerSystem.Reset")
    if is_reset and request.json["ResetType"].endswith(("On", "Restart")):
        app.config["VERSIONS"].update(staged)
        staged.clear()
    return answer


if __name__ == "__main__":
    # Otherwise each change of the power takes up to 11 seconds.
    fakedriver.random = SimpleNamespace(randint=min)
    app.view_functions["UpdateService.update_service_resource"] = update_service
    app.view_functions["UpdateService.update_service_simple_update"] = simple_update
    main.main()
