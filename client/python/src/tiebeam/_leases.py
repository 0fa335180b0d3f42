"""The locks of applications. A thread or a task renews a lock while its block runs."""

from __future__ import annotations

import socket
import time
import uuid
from typing import Any

from . import _errors as errors
from ._protocol import POLL_S, Call, Protocol, Resend, Steps

_RETRY_S = 0.2


def _now() -> float:
    """Linux has a clock that goes on while the machine sleeps."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic() if clock is None else time.clock_gettime(clock)


class Lease:
    """The calls and the deadline of one hold."""

    fence: int

    def __init__(self, protocol: Protocol, name: str, holders: int, ttl: int) -> None:
        self.name, self._protocol, self._holders, self._ttl_s = name, protocol, holders, ttl
        self._id = str(uuid.uuid4())
        self._renewed = 0.0
        """When the last confirmed renewal was sent."""
        self._is_lost = False

    @property
    def lost(self) -> bool:
        """The last third of the TTL is for stopping the work."""
        if _now() >= self._renewed + self._ttl_s * 2 / 3:
            self._is_lost = True
        return self._is_lost

    def _call(self, method: str, budget_s: float) -> Steps[Any]:
        return self._protocol.run(Call(method, [self._id], Resend.FREELY, budget_s=budget_s))

    def acquire(self, wait: float | None) -> Steps[None]:
        """Raises `Conflict` if the wait ends first."""
        request = {"name": self.name, "id": self._id, "host": socket.gethostname()}
        terms = {"ttl_s": self._ttl_s, "holders": self._holders}
        ticket, end = None, float("inf") if wait is None else _now() + wait
        while True:
            self._renewed = _now()
            # The first call only fetches the ticket, which a change of master must not take away.
            wait_s = 0.0 if ticket is None else min(max(end - self._renewed, 0.0), POLL_S)
            params = [{**request, **terms, "ticket": ticket}, wait_s]
            answer = yield from self._protocol.run(
                Call("lease_acquire", params, Resend.FREELY, wait_s)
            )
            ticket, self.fence = answer["ticket"], answer["fence"]
            if answer["fence"] is None and _now() >= end:
                raise errors.Conflict(answer["why"])
            # After a long wait the grant may be old. The next call renews it, or waits anew.
            if answer["fence"] is not None and _now() <= self._renewed + self._ttl_s / 3:
                return

    def pause_s(self) -> float | None:
        """The time until the next renewal, or `None` if there is none."""
        return None if self.lost else max(self._renewed + self._ttl_s / 6 - _now(), _RETRY_S)

    def renew(self) -> Steps[None]:
        """One attempt. A failure is repeated until the lock counts as lost."""
        sent = _now()
        try:
            is_held = yield from self._call("lease_renew", self._ttl_s / 3)
        except errors.TiebeamError:
            return
        if is_held and not self.lost:
            self._renewed = sent
        else:
            self._is_lost = True

    def release(self) -> Steps[None]:
        """Frees the lock for the next caller."""
        budget_s = 1 if self.lost else self._ttl_s
        self._is_lost = True
        try:
            yield from self._call("lease_release", budget_s)
        except errors.TiebeamError:
            # The lock passes on when its TTL ends.
            return


class Lock:
    """A lock that is held."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    @property
    def fence(self) -> int:
        """A number that is higher than that of every earlier holder.

        A resource that remembers the highest one can refuse a holder that comes back late.
        """
        return self._lease.fence

    @property
    def lost(self) -> bool:
        """Whether the work must stop. Unless it was paused, a third of the TTL remains."""
        return self._lease.lost

    def check(self) -> None:
        """Raises `LockLost` if the work must stop."""
        if self.lost:
            raise errors.LockLost(f"the lock {self._lease.name} is lost")
