"""The machines of `tiebeamd dev --demo`.

    python3 -m bmc_simulator.demo DIRECTORY NETWORK

DIRECTORY has the BMCs' certificate and key as `bmc.pem`. NETWORK is the first three numbers of the
machines' loopback addresses. The program prints one line of JSON that describes the machines, and
then runs until its standard input is closed. So it also ends when its parent is killed.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
import uuid
from pathlib import Path

from . import dell, tree, wire
from .bmc import PASSWORD, USER, Bmc
from .chat import Chat
from .dell_catalog import Package, export
from .farm import Farm
from .host import Host
from .thread import run_in
from .update import Script
from .wire import Json

# Each machine has a name, a group, and a Dell model or None for a plain Redfish server.
MACHINES = [
    *((f"web-{number:02}", "web", "R650") for number in range(1, 5)),
    *((f"db-{number:02}", "db", "R750") for number in range(1, 3)),
    *((f"node-{number:02}", "compute", None) for number in range(1, 7)),
]
POWERED_OFF = "node-04"
FAILS_UPDATES = "web-03"
# The port on which a running machine accepts connections, in place of an sshd.
SERVICE_PORT = 2222
# The last number of the address of the BMCs and of the chat.
MANAGEMENT_HOST = 100
CHAT_PORT = 8080
DELAYS_S = {"boot": 2.0, "write": 1.0, "bmc_boot": 1.0}
# Without ssh, the cluster sees a reset only if the machine stays silent for 10 seconds.
RESET_S = 14
# Each machine's event log: the message, the severity, and the age in seconds.
EVENTS = [
    ("The log was cleared.", "OK", 2_600_000),
    ("Power supply 2 has lost its input.", "Critical", 780_000),
    ("Power supply 2 has its input again.", "OK", 779_260),
    ("The inlet temperature is above its warning threshold.", "Warning", 190_000),
    ("The inlet temperature is normal.", "OK", 187_500),
]


class DemoHost(Host):
    """Listens on `SERVICE_PORT` while the machine runs."""

    address = ""
    _server: asyncio.AbstractServer | None = None

    async def on_up(self) -> None:
        if self.resets[-1:] == ["ForceRestart"]:
            await asyncio.sleep(RESET_S)
        self._server = await asyncio.start_server(
            lambda _, writer: writer.close(), self.address, SERVICE_PORT
        )

    def on_down(self) -> None:
        if self._server:
            self._server.close()


class DemoFarm(Farm):
    host_class = DemoHost


def start_machine(farm: Farm, name: str, model: str | None, address: str, saved: Json) -> Bmc:
    if model:
        bmc: Bmc = dell.Idrac(farm, name, model)
    else:
        bmc = Bmc(farm, name, tree.generate(f"SN-{name}", {"BMC": "2.4", "BIOS": "1.7"}))
    bmc.delays = DELAYS_S
    for event in EVENTS:
        bmc.log_event(*event)
    if name == FAILS_UPDATES:
        bmc.script = Script(fails=dell.MESSAGES["RED007"])
    for target, version in saved.get("versions", {}).items():
        if version != bmc.versions[target]:
            bmc.set_version(target, version)
    host = bmc.host
    assert isinstance(host, DemoHost)
    host.address = address
    # The cluster refuses a machine whose UUID has changed since the last start.
    host.resource["UUID"] = str(uuid.uuid5(uuid.NAMESPACE_DNS, name))
    farm.start(bmc)
    if saved.get("is_on", name != POWERED_OFF):
        run_in(farm.loop, host.on_up())
    else:
        host.lose_power()
    return bmc


def write_catalog(directory: Path) -> None:
    models = ("R650", "R750")
    packages = [
        Package(dell.BIOS, "1.15.2", models, id="BIOS1"),
        Package(dell.IDRAC, "7.00.00.00", models, id="IDRAC1"),
    ]
    for path, content in export(packages).items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)


def run(directory: Path, network: str) -> None:
    if not (directory / "images/dell/Catalog.xml").exists():
        write_catalog(directory / "images/dell")
    state_file = directory / "machines.json"
    state = json.loads(state_file.read_text()) if state_file.exists() else {}
    management = f"{network}.{MANAGEMENT_HOST}"
    chat = Chat(management, CHAT_PORT)
    threading.Thread(target=chat.serve_forever, daemon=True).start()
    with DemoFarm(management, wire.server_tls(directory / "bmc.pem")) as farm:
        devices = {}
        for number, (name, group, model) in enumerate(MACHINES, 1):
            address = f"{network}.{number}"
            bmc = start_machine(farm, name, model, address, state.get(name, {}))
            devices[name] = {
                "address": address,
                "bmc": {"address": bmc.address},
                "groups": [group],
                "labels": {"rack": "r2" if group == "compute" else "r1"},
            }
        description = {
            "devices": devices,
            "user": USER,
            "password": PASSWORD,
            "service_port": SERVICE_PORT,
            "powered_off": POWERED_OFF,
            "fails_updates": FAILS_UPDATES,
            "chat_url": chat.url,
        }
        print(json.dumps(description), flush=True)
        sys.stdin.read()
    state = {
        bmc.name: {"is_on": bmc.host.power == "On", "versions": bmc.versions} for bmc in farm.bmcs
    }
    draft = state_file.with_suffix(".new")
    draft.write_text(json.dumps(state))
    draft.replace(state_file)


if __name__ == "__main__":
    run(Path(sys.argv[1]), sys.argv[2])
