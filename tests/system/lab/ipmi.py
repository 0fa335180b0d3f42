"""OpenIPMI's simulator, behind a relay that delays or loses chosen requests."""

import asyncio
import contextlib
import os
import struct
import subprocess
import threading
from pathlib import Path

from .cluster import PATIENCE, need, own_address, wait_for
from .neighbour import printed_by

USER = "operator"
PASSWORD = "an-ipmi-secret"
RELAY_PORT = 20623
SIMULATOR_PORT = 20624
COMMANDS = """\
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 1 1 1 0x9f 1 1
sel_enable 0x20 1000 0x0a
mc_enable 0x20
"""
# The simulator calls this with `get NAME` or `set NAME VALUE`.
CHASSIS = """\
if [ "$1" = get ]; then echo "$2:$(cat "$2")"; exit; fi
if [ -e "$2.refused" ]; then exit 1; fi
echo "$3" >"$2"
echo "$2 $3" >>changes
if [ "$2" = shutdown ]; then echo 0 >power; fi
"""
SETTINGS = """\
name "bmc"
set_working_mc 0x20
startlan 1
  addr {host} {port}
  priv_limit admin
  allowed_auths_admin md5
  guid 00112233445566778899aabbccddeeff
  {key}
endlan
chassis_control "/bin/sh {folder}/chassis"
user 2 true "{user}" "{password}" admin 30 md5
"""


def _payload_type(packet):
    """None for a packet that is not RMCP+."""
    return packet[5] & 0x3F if packet[4] == 0x06 else None


def is_rakp_1(packet):
    return _payload_type(packet) == 0x12


def proposes_suite_17(packet):
    """Whether the packet opens a session with RAKP-HMAC-SHA256."""
    return _payload_type(packet) == 0x10 and packet[28] == 0x03


class Ipmi:
    """A BMC that has cipher suite 3 and refuses 17. Its machine is on."""

    field = "bmc"
    credential = {"user": USER, "secret": PASSWORD, "ipmi": True}

    def __init__(self, folder):
        self.folder = folder
        self.host = own_address()
        self.access = {"kind": "ipmi", "address": f"{self.host}:{RELAY_PORT}"}
        self.loses = lambda packet: False
        self.delay_s = lambda packet: 0

    @property
    def changes(self):
        """All that the chassis was told, such as "power 0" or "boot pxe"."""
        return (self.folder / "changes").read_text().splitlines()

    def refuse(self, setting):
        (self.folder / f"{setting}.refused").touch()

    def ipmitool(self, *arguments):
        login = ["-I", "lanplus", "-C", "3", "-N", "30", "-U", USER, "-E"]
        address = ["-H", self.host, "-p", str(SIMULATOR_PORT)]
        environment = os.environ | {"IPMI_PASSWORD": PASSWORD}
        return printed_by(need("ipmitool"), *login, *address, *arguments, env=environment)

    def log_events(self, time, *events):
        """Sets the log's clock, and adds events of (sensor type, event type, offset).

        IPMI 2.0 has the two commands in sections 31.11 and 31.6, and the record in 32.1.
        """
        requests = [struct.pack("<2BI", 0x0A, 0x49, time)]
        for sensor_type, event_type, offset in events:
            record = struct.pack("<HBIHB", 0, 0x02, time, 0x20, 0x04)
            record += bytes([sensor_type, 1, event_type, offset, 0xFF, 0xFF])
            requests.append(bytes([0x0A, 0x44]) + record)
        script = self.folder / "events"
        script.write_text("".join(f"raw {' '.join(map(hex, each))}\n" for each in requests))
        self.ipmitool("exec", script)


class _Port(asyncio.DatagramProtocol):
    def __init__(self, receive):
        self.datagram_received = receive


async def _relay(bmc, started, stop):
    """Gives each client a socket of its own, so a late response never reaches a later client."""
    loop = asyncio.get_running_loop()
    arrivals = asyncio.Queue()
    inbox = _Port(lambda *arrival: arrivals.put_nowait(arrival))
    front, _ = await loop.create_datagram_endpoint(lambda: inbox, (bmc.host, RELAY_PORT))
    upstreams = {}

    async def connect(client):
        back = _Port(lambda packet, _: front.sendto(packet, client))
        simulator = (bmc.host, SIMULATOR_PORT)
        upstreams[client], _ = await loop.create_datagram_endpoint(lambda: back, None, simulator)

    async def forward():
        while True:
            packet, client = await arrivals.get()
            if client not in upstreams:
                await connect(client)
            if not bmc.loses(packet):
                loop.call_later(bmc.delay_s(packet), upstreams[client].sendto, packet)

    forwarding = asyncio.create_task(forward())
    started.set()
    await asyncio.to_thread(stop.wait)
    forwarding.cancel()
    for transport in (front, *upstreams.values()):
        transport.close()


def _is_bound(host, port):
    address = bytes(int(part) for part in reversed(host.split("."))).hex()
    return f"{address}:{port:04x}".upper() in Path("/proc/net/udp").read_text()


@contextlib.contextmanager
def open_ipmi(folder, key=None):
    """`key` is the BMC key, Kg, of 16 bytes."""
    need("ipmitool")
    bmc = Ipmi(folder)
    key_line = f"bmc_key {key.hex()}" if key else ""
    login = {"user": USER, "password": PASSWORD, "key": key_line}
    settings = SETTINGS.format(host=bmc.host, port=SIMULATOR_PORT, folder=folder, **login)
    (folder / "lan.conf").write_text(settings)
    (folder / "commands").write_text(COMMANDS)
    for name, text in {"chassis": CHASSIS, "power": "1", "boot": "none", "changes": ""}.items():
        (folder / name).write_text(text)
    argv = [need("ipmi_sim"), "-n", "-c", "lan.conf", "-f", "commands", "-s", folder]
    started, stop = threading.Event(), threading.Event()
    relay = threading.Thread(target=lambda: asyncio.run(_relay(bmc, started, stop)))
    with subprocess.Popen(argv, cwd=folder, stdin=subprocess.DEVNULL) as simulator:
        try:
            relay.start()
            assert started.wait(PATIENCE), "the relay does not start"
            wait_for("ipmi_sim", lambda: simulator.poll() or _is_bound(bmc.host, SIMULATOR_PORT))
            assert simulator.poll() is None, "ipmi_sim has ended"
            yield bmc
        finally:
            simulator.kill()
            stop.set()
            relay.join(PATIENCE)
