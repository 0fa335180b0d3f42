"""A private network in which each node has its own namespace, so that links can be cut."""

import contextlib
import ctypes
import os
import subprocess

from .cluster import PATIENCE, PORT, lacking, need, wait_for
from .neighbour import printed_by

CLONE_NEWNET = 0x40000000
# The address from which the test and its clients call.
HUB = "10.77.0.1"
FILTER = """
add table ip cuts
add set ip cuts sources { type ipv4_addr; }
add chain ip cuts input { type filter hook input priority 0; }
add rule ip cuts input ip saddr @sources drop
add set ip cuts expiring { type ipv4_addr; flags timeout; }
add rule ip cuts input ip saddr @expiring drop
add chain ip cuts output { type filter hook output priority 0; }
add rule ip cuts output ip daddr @expiring drop
add chain ip cuts arriving { type filter hook input priority 1; }
add chain ip cuts leaving { type filter hook output priority 1; }
"""
HEAL = """
flush set ip cuts sources
flush set ip cuts expiring
flush chain ip cuts arriving
flush chain ip cuts leaving
"""
VERDICTS = {"reject": "reject with tcp reset", "drop": "drop"}


def _run(*argv, stdin=None):
    subprocess.run(argv, input=stdin, text=True, check=True, timeout=PATIENCE)


@contextlib.contextmanager
def private_network():
    """Moves this thread, with the threads and processes that it starts, into a new namespace."""
    if os.geteuid():
        lacking("root, who may create network namespaces")
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as outside, contextlib.ExitStack() as stack:
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        stack.callback(libc.setns, outside.fileno(), CLONE_NEWNET)
        setup = f"link set lo up\nlink add hub type bridge\naddr add {HUB}/24 dev hub\n"
        _run(need("ip"), "-batch", "-", stdin=setup + "link set hub up\n")
        yield Network(stack)


def drop_pings():
    """Inside `private_network`, no address answers a ping from now on."""
    rules = """
    add table ip pings
    add chain ip pings input { type filter hook input priority 0; }
    add rule ip pings input icmp type echo-request drop
    """
    _run(need("nft"), "-f", "-", stdin=rules)


def drop_port(port):
    """Inside `private_network`, this port gives not even a refusal, until the result is called."""
    rules = f"""
    add table ip port{port}
    add chain ip port{port} input {{ type filter hook input priority 0; }}
    add rule ip port{port} input tcp dport {port} drop
    """
    _run(need("nft"), "-f", "-", stdin=rules)
    return lambda: _run(need("nft"), "-f", "-", stdin=f"delete table ip port{port}\n")


class Network:
    """The test itself reaches every node, except after `drop_clients` and `power_cut`."""

    def __init__(self, stack):
        self._stack = stack
        self._nodes = []

    def attach(self, node):
        holder = subprocess.Popen([need("unshare"), "--net", "sleep", "86400"])
        self._stack.callback(holder.wait, PATIENCE)
        self._stack.callback(holder.kill)
        own, path = os.readlink("/proc/thread-self/ns/net"), f"/proc/{holder.pid}/ns/net"
        wait_for("a namespace", lambda: os.readlink(path) != own, pause=0.01)
        node.move_to(f"10.77.0.{node.id}", launcher=[need("nsenter"), f"--net={path}"])
        outside = f"link add {node.name} type veth peer name eth0 netns {holder.pid}\n"
        _run(need("ip"), "-batch", "-", stdin=f"{outside}link set {node.name} master hub up\n")
        inside = f"link set lo up\naddr add {node.host}/24 dev eth0\nlink set eth0 up\n"
        _run(*node.launcher, need("ip"), "-batch", "-", stdin=inside)
        self._filter(node, FILTER)
        self._nodes.append(node)

    def _filter(self, node, rules):
        _run(*node.launcher, need("nft"), "-f", "-", stdin=rules)

    def drop(self, source, target):
        """Drops the packets from `source` to `target`."""
        self._filter(target, f"add element ip cuts sources {{ {source.host} }}\n")

    def isolate(self, node, incoming=True, outgoing=True):
        for other in self._nodes:
            if other is not node and incoming:
                self.drop(other, node)
            if other is not node and outgoing:
                self.drop(node, other)

    def close_port(self, node, verdict="reject"):
        """Closes the node's port to the other nodes, also for connections that exist."""
        match = f"iifname eth0 ip saddr != {HUB} tcp dport {PORT}"
        self._filter(node, f"add rule ip cuts arriving {match} {VERDICTS[verdict]}\n")

    def close_outgoing(self, node, verdict="reject"):
        """Keeps the node from dialling the other nodes, which can still dial it."""
        match = f"oifname eth0 ip daddr != {HUB} tcp dport {PORT}"
        self._filter(node, f"add rule ip cuts leaving {match} {VERDICTS[verdict]}\n")

    def drop_clients(self, node):
        """Drops all packets between the node and the test."""
        self._silence(node, f"ip saddr {HUB}", f"ip daddr {HUB}")

    def drop_clients_for(self, node, ms):
        """The kernel ends this fault, so a busy machine cannot make it longer."""
        self._filter(node, f"add element ip cuts expiring {{ {HUB} timeout {ms}ms }}\n")

    def has_drop_expired(self, node):
        return HUB not in printed_by(*node.launcher, need("nft"), "list set ip cuts expiring")

    def power_cut(self, node):
        """Kills the daemon and its commands, and lets no packet tell of it until `heal`."""
        self._silence(node, "iifname eth0", "oifname eth0")
        node.kill9()
        node.kill_commands()

    def _silence(self, node, arriving, leaving):
        rules = f"insert rule ip cuts arriving {arriving} drop\n"
        self._filter(node, f"{rules}insert rule ip cuts leaving {leaving} drop\n")

    def heal(self):
        """Undoes every fault of the network. It starts no node."""
        for node in self._nodes:
            self._filter(node, HEAL)
