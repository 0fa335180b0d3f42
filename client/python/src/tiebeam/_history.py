"""Searches, counts and exports of the history."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypedDict

from . import _errors as errors
from ._flow import Emit, Flow
from ._protocol import Call, Protocol, Resend, Steps
from ._results import JobRecord

if TYPE_CHECKING:
    from typing_extensions import Unpack

PAGE = 100
"""Records in a page of the history."""


class MoreFilters(TypedDict, total=False):
    kind: str | Sequence[str]
    """`read`, `modify` or `act`."""
    device: str
    job: str
    whole: str
    """Only the children of this job."""
    parts: bool
    """`False` leaves out child jobs."""
    dry_runs: bool
    bookkeeping: bool
    details: bool
    """Adds each job's `target` and `error`."""


class HistoryFilter(MoreFilters, total=False):
    """All filters of the API. `Client.history` explains these."""

    name: str
    user: str
    node: int
    outcome: str
    stage: str
    since: str | datetime
    until: str | datetime
    revision: int
    text: str
    where: Mapping[str, str | float | bool]
    path: str


class _EveryJob(TypedDict):
    job: str
    name: str
    kind: str
    user: str
    stage: str
    submitted: str


class JobSummary(_EveryJob, total=False):
    """A job as the history lists it. `info` has its whole record."""

    index: int
    outcome: str | None
    ended: str | None
    reason: str | None
    revision: int | None
    nodes: list[int]
    mode: str
    whole: str
    key: str
    target: str
    error: str
    match: dict[str, str]


class _EveryAccess(TypedDict):
    audit: str
    """Such as `login`, `login_failed`, `denied` or `secret_read`."""
    index: int
    kind: str
    time: str


class AccessRecord(_EveryAccess, total=False):
    """A login, a denial, an audited read, or a new or lost holder of a lock."""

    user: str
    object: str
    token: str
    path: str
    fence: int
    host: str
    reason: str
    match: dict[str, str]


@dataclass(frozen=True)
class ExportPage:
    """About 1 MiB of an export."""

    lines: str = field(repr=False)
    """JSON Lines, oldest record first."""
    missing: list[list[int]]
    """The ranges of records that the node lacks."""
    warnings: list[str]


@dataclass(frozen=True)
class HistoryCounts:
    """The numbers of jobs that have ended."""

    counts: list[dict[str, Any]]
    """One row for each combination, with its keys and `count`."""
    missing: list[list[int]]
    """The ranges of records that the master lacks, and has not counted."""


class HistoryCalls:
    protocol: Protocol

    def history(
        self,
        *,
        name: str | None = None,
        user: str | None = None,
        node: int | None = None,
        outcome: str | None = None,
        stage: str | None = None,
        since: str | datetime | None = None,
        until: str | datetime | None = None,
        revision: int | None = None,
        text: str | None = None,
        where: Mapping[str, str | float | bool] | None = None,
        path: str | None = None,
        limit: int | None = None,
        page_size: int = PAGE,
        **more: Unpack[MoreFilters],
    ) -> Flow[JobRecord]:
        """Iterates over the records, newest first, fetching page by page.

        Logins and denials are among them, and have no `job`. `job_history` leaves those out.

        Args:
            name: Only jobs of this name.
            user: Only jobs that this user started.
            node: Only jobs that this node ran as the master, or a command of.
            outcome: Only this outcome, such as `failed`.
            stage: Only jobs in this stage, such as `executed`.
            since: Only jobs that ended at this RFC 3339 time or later.
            until: Only jobs that ended at this RFC 3339 time or before.
            revision: Only the job that made this revision.
            text: Only records that contain this text. Each gets `match`, which says where.
            where: Only jobs whose parameters have these values.
            path: Only jobs that changed the configuration at or below this path.
            limit: Ends the iteration after this many records.
            page_size: Records asked for at a time.
            **more: See `HistoryFilter`.
        """
        filters = _filters(
            name=name,
            user=user,
            node=node,
            outcome=outcome,
            stage=stage,
            since=since,
            until=until,
            revision=revision,
            text=text,
            where=where,
            path=path,
            **more,
        )
        return self._history(page_size, limit, filters)

    def job_history(
        self, *, limit: int | None = None, **filters: Unpack[HistoryFilter]
    ) -> Flow[JobSummary]:
        """Iterates over jobs only, newest first. `history` explains the filters."""
        return self._history(
            PAGE, limit, {"kind": ["read", "modify", "act"], **_filters(**filters)}
        )

    def access_history(
        self, *, limit: int | None = None, **filters: Unpack[HistoryFilter]
    ) -> Flow[AccessRecord]:
        """Iterates over logins and denials, newest first. Filter by user, time or text."""
        return self._history(10 * PAGE, limit, _filters(**filters), lambda it: "audit" in it)

    def history_export(
        self,
        *,
        after: int | None = None,
        last: int | None = None,
        outputs: bool = True,
        bundle: bool = False,
        **filters: Unpack[HistoryFilter],
    ) -> Flow[ExportPage]:
        """Iterates over the pages of an export. Check each for `missing` and `warnings`.

        Args:
            after: Only the records after this index.
            last: Only the records up to this index.
            outputs: Whether to include what commands printed.
            bundle: Make a bundle. Run `history_checkpoint` first, or its end is not signed.
            **filters: See `history`.
        """
        options = {"after": after, "last": last, "outputs": outputs, "bundle": bundle}
        given = {key: value for key, value in options.items() if value is not None}
        return self._export({**_filters(**filters), **given})

    def history_counts(self, *keys: str, **filters: Unpack[HistoryFilter]) -> Steps[HistoryCounts]:
        """Counts jobs by one or two keys, such as `day` and `outcome`."""
        request = {**_filters(**filters), "count": keys}
        totals: Counter[tuple[Any, ...]] = Counter()
        missing: list[list[int]] = []
        while request:
            page, request = yield from self._page("job_history", request, "counts")
            missing = missing or page.get("missing", [])
            for row in page["counts"]:
                totals[tuple(row.get(key) for key in keys)] += row["count"]
        rows = [dict(zip(keys, values), count=totals[values]) for values in sorted(totals, key=str)]
        return HistoryCounts(rows, missing)

    def _page(
        self, method: str, request: dict[str, Any], member: str
    ) -> Steps[tuple[Mapping[str, Any], dict[str, Any]]]:
        """One page, and the request for the next, which is empty after the last."""
        page = yield from self.protocol.run(Call(method, [request], Resend.FREELY))
        if not isinstance(page, Mapping) or not isinstance(page.get(member), (list, str)):
            raise errors.ProtocolError("not a page of the history")
        return page, {} if page.get("cursor") is None else {**request, "cursor": page["cursor"]}

    def _export(self, request: dict[str, Any]) -> Flow[ExportPage]:
        while request:
            page, request = yield from self._page("history_export", request, "lines")
            yield Emit(ExportPage(page["lines"], page.get("missing", []), page.get("warnings", [])))

    def _history(
        self,
        page_size: int,
        limit: int | None,
        filters: dict[str, Any],
        is_wanted: Callable[[Any], bool] | None = None,
    ) -> Flow[Any]:
        remaining = math.inf if limit is None else limit
        request = {**filters, "limit": page_size}
        while request and remaining > 0:
            request["limit"] = page_size if is_wanted else min(page_size, remaining)
            page, request = yield from self._page("job_history", request, "records")
            for record in page["records"]:
                if not isinstance(record, dict):
                    raise errors.ProtocolError("not a record")
                if remaining > 0 and (is_wanted is None or is_wanted(record)):
                    remaining -= 1
                    yield Emit(record)


def _filters(**given: Any) -> dict[str, Any]:
    if unknown := given.keys() - HistoryFilter.__annotations__.keys():
        raise TypeError(f"there is no filter {min(unknown)!r}")
    present = {key: value for key, value in given.items() if value is not None}
    return {key: dict(it) if isinstance(it, Mapping) else it for key, it in present.items()}
