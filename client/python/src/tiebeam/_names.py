"""DNS resolution of node names, with a cache of working addresses.

A lookup has its own timeout, separate from the connect timeout, because an unresponsive nameserver
costs five seconds before the next one is tried. The last working IP address of a node is cached and
tried first, so no further lookup is needed while the node is reachable. One name may stand for
several nodes, so an address that fails or knows no master is tried after the others. TLS always
verifies the host name.
"""

from __future__ import annotations

import math
import queue
import socket
import sys
import threading
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass

import httpx

from ._members import is_ip_address
from ._protocol import Reply, Send, SendFailure

LOOK_UP_S = 11.0
"""Lookup timeout. Allows for one unresponsive nameserver and one slow one."""
_NO_ADDRESS = SendFailure("there is no address", sent=False)


@dataclass(frozen=True)
class LookUp:
    """A step that resolves a host name. Its outcome is a list of IP addresses or a failure."""

    host: str


@dataclass(frozen=True)
class Post:
    """A step that sends a request, to `ip` instead of the URL's host if `ip` is set."""

    send: Send
    ip: str | None = None


class AddressCache:
    """Caches the last working IP address of each host name."""

    def __init__(self) -> None:
        self._last_working: dict[str, str] = {}
        self._failed_at: dict[str, float] = {}

    def post(self, send: Send) -> Generator[LookUp | Post, object, Reply | SendFailure]:
        """Yields the steps that resolve the host and send the request. Returns the outcome."""
        host = httpx.URL(send.url).host
        if is_ip_address(host):
            return _outcome((yield Post(send)))
        outcomes: dict[str, Reply | SendFailure] = {}
        cached = self._last_working.get(host)
        if cached is not None:
            outcomes[cached] = yield from self._post_to(send, host, cached)
            if _is_final(outcomes[cached]):
                return outcomes[cached]
        found = yield LookUp(host)
        ips = [ip for ip in found if ip not in outcomes] if isinstance(found, list) else []
        for ip in sorted(ips, key=lambda ip: self._failed_at.get(ip, -math.inf)):
            outcomes[ip] = yield from self._post_to(send, host, ip)
            if _is_final(outcomes[ip]):
                return outcomes[ip]
        failure = found if isinstance(found, SendFailure) else _NO_ADDRESS
        # A node's "no master" says more than a failure to reach another one.
        return max([*outcomes.values(), failure], key=lambda outcome: isinstance(outcome, Reply))

    def _post_to(
        self, send: Send, host: str, ip: str
    ) -> Generator[Post, object, Reply | SendFailure]:
        outcome = _outcome((yield Post(send, ip)))
        if isinstance(outcome, Reply) and not outcome.has_no_master:
            self._last_working[host] = ip
        else:
            self._last_working.pop(host, None)
            self._failed_at[ip] = time.monotonic()
        return outcome


def _outcome(answer: object) -> Reply | SendFailure:
    if not isinstance(answer, (Reply, SendFailure)):
        raise TypeError("a Post is answered by a Reply or a SendFailure")
    return answer


def _is_final(outcome: Reply | SendFailure) -> bool:
    """Whether the request must not go on to the next address: it was answered, or may have run."""
    return not outcome.has_no_master if isinstance(outcome, Reply) else outcome.sent


def look_up(host: str, timeout_s: float = LOOK_UP_S) -> list[str] | SendFailure:
    """Resolves a host name in a separate thread, because `getaddrinfo` has no timeout."""
    answers: queue.SimpleQueue[list[str] | OSError] = queue.SimpleQueue()

    def resolve() -> None:
        try:
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            answers.put(list(dict.fromkeys(str(address[0]) for *_, address in found)))
        except OSError as error:
            answers.put(error)

    if not _start_thread(resolve):
        resolve()
    try:
        answer = answers.get(timeout=timeout_s)
    except queue.Empty:
        return SendFailure(f"no nameserver knew {host} in {timeout_s:.0f} s", sent=False)
    if isinstance(answer, OSError):
        return SendFailure(f"cannot look up {host}: {answer}", sent=False)
    return answer


def _start_thread(work: Callable[[], None]) -> bool:
    # Up to Python 3.11, `start` waits for ever while the interpreter shuts down.
    if sys.is_finalizing():
        return False
    try:
        threading.Thread(target=work, name="tiebeam-names", daemon=True).start()
    except RuntimeError:
        # A function of `atexit` cannot start a thread, and neither can a process at its limit.
        return False
    return True
