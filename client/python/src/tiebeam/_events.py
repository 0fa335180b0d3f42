"""The event stream: long polls, each from the cursor at which the last one stopped.

A poll names its filter, so any master can answer it, and it can be repeated. Only daemons before
0.1.2 need a subscription, which is lost with its master.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from . import _errors as errors
from ._flow import Emit, FlowSteps
from ._protocol import POLL_S, Call, Protocol, Resend, Steps
from ._results import Event, Gap, event_from_wire

CLOSING_S = 2.0
"""Timeout for unsubscribing. It is short because the node drops idle subscriptions anyway."""

_SUBSCRIPTION_LOST = (
    errors.AnswerLost,
    errors.UnknownJobId,
    errors.InvalidArguments,
    errors.InvalidParameter,
    errors.OutcomeUnknown,
)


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
        self._subscription: Any = None
        self._progress: str | None = None

    def steps(self) -> FlowSteps[Event | Gap]:
        """Yields events until `idle_timeout` expires or an error occurs."""
        protocol = self._protocol
        last_event = protocol.now()
        lost_in_a_row = 0
        while True:
            has_position = self._cursor is not None or self._subscription is not None
            try:
                events, end = yield from self._poll(protocol.now() - last_event)
            except _SUBSCRIPTION_LOST as error:
                if self._subscription is None:
                    if not isinstance(error, errors.InvalidArguments):
                        raise
                    yield from self._fall_back()
                    continue
                lost_in_a_row += 1
                if lost_in_a_row > 1:
                    raise
                self._subscription = None
                if self._cursor is None:
                    yield Emit(Gap(first=None, last=None))
                continue
            lost_in_a_row = 0
            quiet = has_position
            for event in events:
                if self._advance_cursor(event):
                    quiet, last_event = False, protocol.now()
                    yield Emit(event)
            self._cursor, self._progress = end.get("cursor", self._cursor), end.get("progress")
            # Only a response without new events proves that the stream is idle. A lost connection
            # or the caller's processing time does not.
            if quiet and self._is_idle(protocol.now() - last_event):
                return

    def closing(self) -> Steps[None]:
        """Ends the subscription, if there is one."""
        if self._subscription is None:
            return
        subscription, self._subscription = self._subscription, None
        yield from self._protocol.run(
            Call("unsubscribe", [subscription], Resend.UNSENT, budget_s=CLOSING_S)
        )

    def _next_filter(self) -> dict[str, Any]:
        marks = {"since": self._cursor, "progress": self._progress}
        return {**self._filter, **{key: mark for key, mark in marks.items() if mark is not None}}

    def _fall_back(self) -> Steps[None]:
        """Takes the next older form of polling. If the filter is wrong, `subscribe` says so."""
        if self._progress is None:
            call = Call("subscribe", [self._next_filter()], Resend.FREELY)
            self._subscription = yield from self._protocol.run(call)
        self._progress = None

    def _poll(self, idle_s: float) -> Steps[tuple[list[Event | Gap], dict[str, str]]]:
        """Returns the events, and the entry that says where the next poll begins."""
        wait_s = POLL_S
        if self._idle_timeout is not None:
            wait_s = min(POLL_S, max(1, math.ceil(self._idle_timeout - idle_s)))
        if self._subscription is None:
            # The first poll only fetches a cursor, so that a lost master leaves no gap.
            wait_s = 0 if self._cursor is None else wait_s
            call = Call("events", [self._next_filter(), wait_s], Resend.FREELY, wait_s=wait_s)
        else:
            # A subscription delivers each event once, so a retry would skip those of a lost answer.
            call = Call("events", [self._subscription, wait_s], Resend.UNSENT, wait_s=wait_s)
        answer = yield from self._protocol.run(call)
        if not isinstance(answer, list):
            raise errors.ProtocolError("not a list of events")
        end = answer.pop() if answer and self._subscription is None else {}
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
