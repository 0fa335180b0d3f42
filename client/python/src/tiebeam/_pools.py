"""A client's connection pools: one for calls and one for bulk data, in each process.

TCP keepalive lets the kernel notice that a node's machine has gone silent, as after a power cut. A
timeout for the answer cannot tell that from a long poll. The kernel of a busy or stopped node still
answers the probes, so such a node keeps its connections.
"""

from __future__ import annotations

import os
import socket
from typing import Any, Callable, Generic, TypeVar

import httpx

from ._lock import LOCK
from ._protocol import Send

Pool = TypeVar("Pool")

_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=20)
"""No connection limit, because each waiting call needs its own connection. The cluster limits the
number of waiting calls.
"""
_SMALL_BYTES_MAX = 16 << 10
"""A body up to this size fits into the receive window of a node that does not read."""
_KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPALIVE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3}
"""A connection fails after 5 s of silence. `TCP_KEEPALIVE` is macOS's name for `TCP_KEEPIDLE`."""
_USER_TIMEOUT = {"TCP_USER_TIMEOUT": 5000}
"""The same limit while a request is unacknowledged. It also ends a connection whose window stays
full, so bulk data does without it.
"""


class Pools(Generic[Pool]):
    """`make` gets the arguments of an httpx transport, and returns a pool."""

    def __init__(self, make: Callable[[dict[str, Any]], Pool], **transport: Any) -> None:
        self._make = make
        self._transport = {"limits": _LIMITS, "trust_env": False, **transport}
        # A forked child must neither use nor close the connections of its parent. It keeps the
        # parent's entry, so that the garbage collector does not close them either.
        self._by_process: dict[int, tuple[Pool, Pool]] = {}
        self.of_this_process()

    def of_this_process(self) -> tuple[Pool, Pool]:
        """The pool for calls and the one for bulk data."""
        pools = self._by_process.get(os.getpid())
        if pools is None:
            pools = self._open({**_KEEPALIVE, **_USER_TIMEOUT}), self._open(_KEEPALIVE)
            with LOCK:
                pools = self._by_process.setdefault(os.getpid(), pools)
        return pools

    def for_request(self, send: Send) -> Pool:
        calls, bulk = self.of_this_process()
        return bulk if send.transfer or len(send.body) > _SMALL_BYTES_MAX else calls

    def _open(self, tcp_options: dict[str, int]) -> Pool:
        options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
            (socket.IPPROTO_TCP, getattr(socket, name), value)
            for name, value in tcp_options.items()
            if hasattr(socket, name)
        ]
        is_local = self._transport.get("uds") is not None
        return self._make({**self._transport, "socket_options": None if is_local else options})
