"""The order in which nodes are tried: the known master, configured nodes, discovered nodes.

`Members` stores the last URL that responded and the nodes that the cluster reported. Retry
decisions are made elsewhere.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence

LEARN_EVERY_S = 60.0
"""Interval between node discoveries. Membership changes are manual and rare."""
LEARNED_MAX = 71
"""Limit on discovered nodes. A cluster has at most 7 voters and 64 learners."""


class Members:
    """The members of a cluster as far as one client knows them. Safe to share between threads."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._urls = tuple(urls)
        self._lock = threading.Lock()
        self._master: str | None = None
        self._learned: tuple[str, ...] = ()
        self._due_at: float | None = None

    def __repr__(self) -> str:
        return f"Members({list(self._urls)!r})"

    @property
    def urls(self) -> tuple[str, ...]:
        """The configured members."""
        return self._urls

    def in_order(self) -> list[str]:
        """The URLs to try, without duplicates: last responder, configured, then discovered."""
        with self._lock:
            first = () if self._master is None else (self._master,)
            return list(dict.fromkeys((*first, *self._urls, *self._learned)))

    def claim_discovery(self, now: float) -> bool:
        """Whether node discovery is due. Returns true at most once per `LEARN_EVERY_S`."""
        with self._lock:
            if self._due_at is not None and now < self._due_at:
                return False
            self._due_at = now + LEARN_EVERY_S
            return True

    def learn(self, urls: Sequence[str]) -> None:
        """Replaces the list of discovered nodes."""
        with self._lock:
            self._learned = tuple(urls)[:LEARNED_MAX]

    def prefer(self, url: str) -> None:
        """Asks this member first from now on."""
        with self._lock:
            self._master = url

    def avoid(self, url: str) -> None:
        """Stops preferring this node, if it was the preferred one."""
        with self._lock:
            if self._master == url:
                self._master = None
