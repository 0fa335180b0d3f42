"""A client's connections. Each request borrows an httpx pool that has just one of them.

With one pool for all requests, httpcore looks at every connection for each request. It also closes
idle ones as soon as it has more than its limit, although the others are busy.

TCP keepalive lets the kernel notice that a node's machine has gone silent, as after a power cut. A
timeout for the answer cannot tell that from a long poll. The kernel of a busy or stopped node still
answers the probes, so such a node keeps its connections.
"""

from __future__ import annotations

import os
import socket
import time
from collections import deque
from dataclasses import dataclass, field
from typing import Any, Callable, Generic, TypeVar

import httpx

from ._lock import LOCK
from ._protocol import Send

Pool = TypeVar("Pool")

IDLE_S = 5.0
"""httpx does not use a connection again after this time."""
_SMALL_BYTES_MAX = 16 << 10
"""A body up to this size fits into the receive window of a node that does not read."""
_KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPALIVE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3}
"""A connection fails after 5 s of silence. `TCP_KEEPALIVE` is macOS's name for `TCP_KEEPIDLE`."""
_USER_TIMEOUT = {"TCP_USER_TIMEOUT": 5000}
"""The same limit while a request is unacknowledged. It also ends a connection whose window stays
full, so bulk data does without it.
"""


_Key = tuple[str, "int | None", bool]
"""A host, a port, and whether the requests are bulk data."""


@dataclass
class _OfProcess(Generic[Pool]):
    idle: dict[_Key, deque[tuple[float, Pool]]] = field(default_factory=dict)
    """Each pool with the time of its return. The newest comes last."""
    lent: dict[Pool, _Key] = field(default_factory=dict)


class Pools(Generic[Pool]):
    """`make` gets the arguments of an httpx transport, and returns a pool."""

    def __init__(self, make: Callable[[dict[str, Any]], Pool], **transport: Any) -> None:
        self._make = make
        self._transport = {"trust_env": False, **transport}
        self._is_closed = False
        # A forked child must neither use nor close the connections of its parent. It keeps the
        # parent's entry, so that the garbage collector does not close them either.
        self._by_process: dict[int, _OfProcess[Pool]] = {}

    def borrow(self, send: Send, url: httpx.URL) -> Pool:
        """A pool that no other request uses until `give_back`."""
        if self._is_closed:
            raise RuntimeError("Cannot send a request, as the client has been closed.")
        is_bulk = send.transfer is not None or len(send.body) > _SMALL_BYTES_MAX
        key = url.host, url.port, is_bulk
        with LOCK:
            own = self._by_process.setdefault(os.getpid(), _OfProcess())
            idle = own.idle.get(key)
            pool = idle.pop()[1] if idle else None
        if pool is None:
            pool = self._open(_KEEPALIVE if is_bulk else {**_KEEPALIVE, **_USER_TIMEOUT})
        with LOCK:
            own.lent[pool] = key
        return pool

    def give_back(self, pool: Pool) -> list[Pool]:
        """Returns the pools that have been idle for too long, which the caller must close."""
        now = time.monotonic()
        with LOCK:
            own = self._by_process.setdefault(os.getpid(), _OfProcess())
            key = own.lent.pop(pool, None)
            if key is not None:
                own.idle.setdefault(key, deque()).append((now, pool))
            expired = []
            for idle in own.idle.values():
                while idle and idle[0][0] < now - IDLE_S:
                    expired.append(idle.popleft()[1])
        return expired

    def close(self) -> list[Pool]:
        """Refuses further requests. Returns this process's pools, which the caller must close."""
        with LOCK:
            self._is_closed = True
            own = self._by_process.pop(os.getpid(), _OfProcess())
        return [*own.lent, *(pool for idle in own.idle.values() for _, pool in idle)]

    def _open(self, tcp_options: dict[str, int]) -> Pool:
        options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
            (socket.IPPROTO_TCP, getattr(socket, name), value)
            for name, value in tcp_options.items()
            if hasattr(socket, name)
        ]
        is_local = self._transport.get("uds") is not None
        return self._make({**self._transport, "socket_options": None if is_local else options})
