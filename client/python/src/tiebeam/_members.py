"""The order in which nodes are tried: the known master, configured nodes, discovered nodes.

`Members` stores the last URL that responded and the nodes that the cluster reported. Retry
decisions are made elsewhere.
"""

from __future__ import annotations

import ipaddress
import math
from collections.abc import Sequence
from urllib.parse import urlsplit

from ._lock import LOCK

LEARN_EVERY_S = 60.0
"""Interval between node discoveries. Membership changes are manual and rare."""
PROBE_EVERY_S = 1.0
"""The least time between two questions for the master, and the timeout of each."""
LEARNED_MAX = 71
"""Limit on discovered nodes. A cluster has at most 7 voters and 64 learners."""


class Members:
    """The members of a cluster as far as one client knows them. Safe to share between threads."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._urls = tuple(urls)
        self._master: str | None = None
        self._failed: str | None = None
        self._learned: tuple[str, ...] = ()
        self._due_at: float | None = None
        self._left: tuple[str, ...] = ()
        self._probes = 0
        self._next_probe_at = -math.inf
        self.replaced_at: dict[str, float] = {}
        """When each node was last found silent while another one was the master."""

    def __repr__(self) -> str:
        return f"Members({list(self._urls)!r})"

    @property
    def urls(self) -> tuple[str, ...]:
        """The configured members."""
        return self._urls

    def in_order(self) -> list[str]:
        """The URLs to try, without duplicates: last responder, configured, then discovered.

        The node that gave no answer last comes last, because to connect to it may take seconds.
        """
        with LOCK:
            first = () if self._master is None else (self._master,)
            urls = dict.fromkeys((*first, *self._urls, *self._learned))
            return sorted(urls, key=lambda url: url == self._failed)

    def in_reader_order(self) -> list[str]:
        """The order for `values`. It ignores the master, or all watchers would end up there."""
        with LOCK:
            places = {url: place for place, url in enumerate(self._left)}
            urls = dict.fromkeys((*self._urls, *self._learned))
            return sorted(urls, key=lambda url: places.get(url, -1))

    def leave_reader(self, url: str) -> None:
        """Asks this member last for `values` from now on."""
        with LOCK:
            self._left = (*(other for other in self._left if other != url), url)

    def has_other_than(self, url: str) -> bool:
        """Whether a call may reach another node. One name can stand for several."""
        host = urlsplit(url).hostname or ""
        return self.in_order() != [url] or not (host == "localhost" or is_ip_address(host))

    def claim_discovery(self, now: float) -> bool:
        """Whether node discovery is due. Returns true at most once per `LEARN_EVERY_S`."""
        with LOCK:
            if self._due_at is not None and now < self._due_at:
                return False
            self._due_at = now + LEARN_EVERY_S
            return True

    def claim_probe(self, silent: str, now: float) -> str | None:
        """Another node to ask for the master, if that is due. The nodes take turns."""
        others = [url for url in self.in_order() if url != silent]
        with LOCK:
            if not others or now < self._next_probe_at:
                return None
            self._next_probe_at = now + PROBE_EVERY_S
            self._probes += 1
            return others[(self._probes - 1) % len(others)]

    def learn(self, urls: Sequence[str]) -> None:
        """Replaces the list of discovered nodes."""
        with LOCK:
            self._learned = tuple(urls)[:LEARNED_MAX]

    def prefer(self, url: str) -> None:
        """Asks this member first from now on."""
        with LOCK:
            self._master = url
            if self._failed == url:
                self._failed = None

    def avoid(self, url: str, *, is_silent: bool = False) -> None:
        """Stops preferring this node, if it was the preferred one."""
        with LOCK:
            if is_silent:
                self._failed = url
            if self._master == url:
                self._master = None


def is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
