"""OpenIPMI's simulator, behind a relay that delays or loses chosen requests."""

import asyncio
import contextlib
import subprocess
import threading
from pathlib import Path

from .cluster import PATIENCE, need, own_address, wait_for

USER = "operator"
PASSWORD = "an-ipmi-secret"
RELAY_PORT = 20623
SIMULATOR_PORT = 20624
COMMANDS = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 1 0x9f 1 1\nmc_enable 0x20\n"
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

    def __init__(self):
        self.host = own_address()
        self.access = {"kind": "ipmi", "address": f"{self.host}:{RELAY_PORT}"}
        self.loses = lambda packet: False
        self.delay_s = lambda packet: 0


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
    bmc = Ipmi()
    key_line = f"bmc_key {key.hex()}" if key else ""
    login = {"user": USER, "password": PASSWORD, "key": key_line}
    settings = SETTINGS.format(host=bmc.host, port=SIMULATOR_PORT, folder=folder, **login)
    (folder / "lan.conf").write_text(settings)
    (folder / "commands").write_text(COMMANDS)
    (folder / "chassis").write_text("echo power:1\n")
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
