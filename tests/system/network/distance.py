"""Nodes that are far from each other, and near to their clients."""

import asyncio
import contextlib
import ctypes
import os

from lab.late_link import HIDDEN_PORT, Relay
from lab.network import CLONE_NEWNET, HUB, private_network
from network.nodes import NetworkCluster


class _Link(Relay):
    """Delays both directions, but only for other nodes. Not every kernel has `netem`."""

    async def _connect(self, from_peer, to_peer):
        is_late = to_peer.get_extra_info("peername")[0] != HUB
        with contextlib.closing(to_peer), contextlib.suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection(self.host, self.hidden_port)
            inward, outward = asyncio.Queue(), asyncio.Queue()
            await asyncio.gather(
                self._receive(from_peer, inward),
                self._receive(from_node, outward),
                self._send(inward, to_node, is_late),
                self._send(outward, to_peer, is_late),
            )


@contextlib.contextmanager
def _namespace_of(node):
    """A thread that starts in this block stays in the node's namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    path = node.launcher[-1].removeprefix("--net=")
    with open("/proc/thread-self/ns/net") as outside, open(path) as inside:
        assert libc.setns(inside.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            libc.setns(outside.fileno(), CLONE_NEWNET)


class FarCluster(NetworkCluster):
    """The nodes are near each other until `set_round_trip`."""

    def __init__(self, folder, size, settings, network):
        super().__init__(folder, size, settings, network)
        self._links, self._stack = [], contextlib.ExitStack()
        for node in self.nodes:
            self._hide(node)

    def __exit__(self, *_):
        with self._stack:
            super().__exit__()

    def new_node(self):
        self._hide(node := super().new_node())
        return node

    def _hide(self, node):
        node.settings |= {"listen": f"{node.host}:{HIDDEN_PORT}", "advertise": node.address}
        with _namespace_of(node):
            self._links.append(self._stack.enter_context(_Link(node.host)))

    def set_round_trip(self, seconds):
        for link in self._links:
            link.delay_s = seconds / 2


@contextlib.contextmanager
def open_far_cluster(folder):
    with private_network() as network, FarCluster(folder, 3, {}, network) as cluster:
        yield cluster
