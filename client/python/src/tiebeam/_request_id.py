"""Idempotency keys: UUIDv7 whose time is the cluster's, not this machine's.

The cluster rejects a key whose timestamp is older than the oldest key it retains. A client with a
slow clock would have valid calls rejected, so the timestamp comes from the `Date` header of the
latest response, advanced by the monotonic clock.
"""

from __future__ import annotations

import secrets
import time
import uuid
from email.utils import parsedate_to_datetime
from typing import Callable

from ._lock import LOCK


class ClusterClock:
    """An estimate of the cluster's current time. Safe to share between threads."""

    def __init__(
        self,
        wall: Callable[[], float] = time.time,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._wall = wall
        self._monotonic = monotonic
        self._last_sample: tuple[float, float] | None = None

    def observe(self, date: str | None) -> None:
        """Sets the clock from a response's `Date` header. Ignores an invalid date."""
        if not date:
            return
        try:
            seconds = parsedate_to_datetime(date).timestamp()
        except (TypeError, ValueError, IndexError):
            return
        with LOCK:
            self._last_sample = (seconds, self._monotonic())

    def now_ms(self) -> int:
        """Milliseconds since 1970. Uses the local clock until the first response arrives."""
        with LOCK:
            sample = self._last_sample
        if sample is None:
            return int(self._wall() * 1000)
        seconds, sampled_at = sample
        return int((seconds + self._monotonic() - sampled_at) * 1000)


def request_id(clock: ClusterClock) -> str:
    """A new key: a UUIDv7 (RFC 9562) with 74 random bits."""
    milliseconds = clock.now_ms() & ((1 << 48) - 1)
    random = secrets.randbits(74)
    number = milliseconds << 80
    number |= 0x7 << 76
    number |= (random >> 62) << 64
    number |= 0b10 << 62
    number |= random & ((1 << 62) - 1)
    return str(uuid.UUID(int=number))
