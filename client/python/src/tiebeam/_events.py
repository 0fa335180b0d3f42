"""The event stream: long polls, each from the cursor at which the last one stopped.

A poll names its filter, so any master can answer it, and it can be repeated.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from . import _errors as errors
from ._flow import Emit, Flow
from ._protocol import POLL_S, Call, Protocol, Resend, Steps
from ._results import Event, Gap, event_from_wire


class EventStream:
    """One iteration over events."""

    def __init__(
        self,
        protocol: Protocol,
        *,
        jobs: str | Sequence[str],
        kinds: Sequence[str],
        since: str | None,
        idle_timeout: float | None,
    ) -> None:
        self._protocol = protocol
        self._filter: dict[str, Any] = {"jobs": jobs if isinstance(jobs, str) else list(jobs)}
        if kinds:
            self._filter["kinds"] = list(kinds)
        self._cursor = since
        self._idle_timeout = idle_timeout
        self._progress: str | None = None

    def steps(self) -> Flow[Event | Gap]:
        """Yields events until `idle_timeout` expires or an error occurs."""
        protocol = self._protocol
        last_event = protocol.now()
        while True:
            quiet = self._cursor is not None
            events, end = yield from self._poll(protocol.now() - last_event)
            for event in events:
                if self._advance_cursor(event):
                    quiet, last_event = False, protocol.now()
                    yield Emit(event)
            self._cursor, self._progress = end.get("cursor", self._cursor), end.get("progress")
            # Only a response without new events proves that the stream is idle. A lost connection
            # or the caller's processing time does not.
            if quiet and self._is_idle(protocol.now() - last_event):
                return

    def _next_filter(self) -> dict[str, Any]:
        marks = {"since": self._cursor, "progress": self._progress}
        return {**self._filter, **{key: mark for key, mark in marks.items() if mark is not None}}

    def _poll(self, idle_s: float) -> Steps[tuple[list[Event | Gap], dict[str, str]]]:
        """Returns the events, and the entry that says where the next poll begins."""
        wait_s = POLL_S
        if self._idle_timeout is not None:
            wait_s = min(POLL_S, max(1, math.ceil(self._idle_timeout - idle_s)))
        # The first poll only fetches a cursor, so that a lost master leaves no gap.
        wait_s = 0 if self._cursor is None else wait_s
        call = Call("events", [self._next_filter(), wait_s], Resend.FREELY, wait_s=wait_s)
        answer = yield from self._protocol.run(call)
        if not isinstance(answer, list):
            raise errors.ProtocolError("not a list of events")
        end = answer.pop() if answer else {}
        return [event_from_wire(event) for event in answer], end

    def _is_idle(self, idle_s: float) -> bool:
        return self._idle_timeout is not None and idle_s >= self._idle_timeout

    def _advance_cursor(self, event: Event | Gap) -> bool:
        """Advances the cursor to the event. Returns false if the event is a duplicate."""
        # A gap must not advance the cursor, because the event at its end is still to come.
        if isinstance(event, Gap) or event.cursor is None:
            return True
        if self._cursor is not None and _parse_cursor(event.cursor) <= _parse_cursor(self._cursor):
            return False
        self._cursor = event.cursor
        return True


def _parse_cursor(cursor: str) -> tuple[int, int]:
    index, _, number = cursor.partition(".")
    try:
        return int(index), int(number or 0)
    except ValueError:
        raise errors.ProtocolError("a cursor is `<index>.<n>`") from None
