"""One call against the cluster: redirects, retries, deadline, login. Does no I/O of its own.

A call is a generator. It yields steps (`Send`, `Pause`), receives their outcomes (`Reply`,
`SendFailure`), and returns the call's result. `Client` and `AsyncClient` only perform the steps.
All decisions are made here, so they can be tested without a network.

A 302 response points to the master. The same POST is sent there, at most `HOPS_MAX` times, and only
over TLS verified with the cluster's CA. A node that is unreachable, drops the connection or
responds with 503 is skipped. After each round over all nodes the call backs off, until its
deadline. A request that certainly did not start is always retried. A request that may have started
is retried only if `Call.resend` allows it.

After a successful call, at most once a minute, the client asks the master for the other nodes, so
that it survives the loss of all configured nodes (`Target.learn`). This read leaves no record, and
its errors are ignored.
"""

from __future__ import annotations

import functools
import itertools
import math
import random
import time
from collections.abc import Generator
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Callable, TypeVar, Union, cast

import httpx

from . import _errors as errors
from . import _jsonrpc
from ._members import PROBE_EVERY_S, Members
from ._request_id import ClusterClock
from ._results import Login, login_from_wire
from ._target import Target, member_url, origin
from ._transfer import Transfer
from ._version import __version__

T = TypeVar("T")

HOPS_MAX = 5
"""Maximum redirects per attempt. The master is unlikely to change five times during one."""
CONNECT_S = 5.0
"""Timeout for connecting and the TLS handshake, generous for any real network."""
ATTEMPT_S = 12.0
"""Response timeout, excluding any wait for a job. A node may take 10 s to learn the outcome of a
proposal before it responds with `outcome_unknown`.
"""
FIRST_ATTEMPT_S = 3.0
"""The same until a node has been silent for that long. The kernel of a frozen daemon keeps its
connections, so only silence shows it. A call that is merely slow has more time when it is repeated.
"""
SILENCE_S = 1.5
"""The time without an answer after which a change or read asks another node for the master."""
GRACE_S = 0.5
"""How much longer than that other node the silent one may take for the same question."""
PROBE_POLL_S = 0.1
"""How often a call looks at what another call has found out about the master."""
POLL_S = 4
"""Duration of one long poll. A frozen node is noticed only after that."""
PAUSE_FIRST_S = 0.05
"""Pause after the first round in which no member answered; it doubles with each round."""
PAUSE_MAX_S = 1.0
"""Longest pause: an election takes about as long."""
LEARN_S = 2.0
"""Timeout for node discovery. It is short because it delays a call that already has its result."""
RETRY_AFTER_MAX_S = 5.0
"""Upper limit on `Retry-After`, so that a response cannot stall the client."""
LOST_MASTERS_MAX = 5
"""A submission that has lost this many masters may be what kills them, and is not sent again."""
LOST_MASTERS_TO_STOP_WAITING = 3
"""After this many, `job_exec` stops waiting. A job that is stored is then acknowledged at once."""

_INCONCLUSIVE_ERRORS = (
    errors.Forbidden,
    errors.InternalError,
    errors.LoginRequired,
    errors.ProtocolError,
)
"""Errors that leave the outcome of an earlier attempt unknown. That attempt may have created a job,
and the job may even have revoked the caller's permission.
"""


class Resend(Enum):
    """When a call may be sent again."""

    FREELY = "freely"
    """Always, because the call is read-only, is idempotent, or has a `request_id`."""
    UNSENT = "unsent"
    """Only if the call certainly did not start. A lost response raises `AnswerLost`."""


@dataclass(frozen=True)
class Send:
    """A request to be sent. `headers` and `body` hold secrets and have no `repr`."""

    url: str
    headers: dict[str, str] = field(repr=False)
    body: bytes = field(repr=False)
    """Empty for a GET."""
    connect_s: float
    answer_s: float
    transfer: Transfer | None = None
    watch: Callable[[], Steps[SendFailure]] | None = field(default=None, compare=False, repr=False)
    """Steps to perform beside the request once it has been open for `SILENCE_S`, and until it
    ends. If they end first, their result is the request's outcome.
    """


@dataclass(frozen=True)
class Pause:
    """A time to wait."""

    seconds: float


Step = Union[Send, Pause]


@dataclass(frozen=True)
class Reply:
    """An HTTP answer. Header names are lower case."""

    status: int
    headers: dict[str, str]
    body: bytes = field(repr=False)

    @property
    def has_no_master(self) -> bool:
        """Whether another node may serve the request. For a sign-on, all ask the same directory."""
        return self.status == 503 and not self.body.startswith(b"sign-on is unavailable")


@dataclass(frozen=True)
class SendFailure:
    """A request that got no HTTP response."""

    reason: str
    sent: bool
    """Whether any byte of the request may have reached the member."""
    certificate: bool = False
    """Whether the member's or the client's certificate was the reason."""
    broken: bool = False
    """Whether the connection broke after the request was sent, as when a daemon dies."""


Steps = Generator[Step, object, T]
"""A call in progress: takes the outcome of each step, returns the call's result."""


@dataclass
class Call:
    """One RPC."""

    method: str
    params: _jsonrpc.Params = field(default=(), repr=False)
    resend: Resend = Resend.UNSENT
    wait_s: float = 0.0
    """How long the node is asked to wait before it answers; added to the call's time."""
    login: bool = True
    """Whether the request carries the login."""
    ends_login: bool = False
    """Whether the call is a logout. If so, its token is neither renewed nor reused."""
    request_id: str | None = None
    budget_s: float | None = None
    """Timeout for the call in addition to `wait_s`. `None` selects the client's timeout."""
    transfer: Transfer | None = None
    """A file to send or receive, in place of an RPC."""
    work_s: float = 0.0
    """How long the node may compute, if that is longer than `wait_s`."""
    is_patient: bool = field(default=False, init=False)
    """Set once an attempt has ended by `FIRST_ATTEMPT_S`."""
    uncertain: bool = field(default=False, init=False)
    """Set once an attempt may have been carried out without the answer being seen."""
    lost_masters: int = field(default=0, init=False)
    renewed: bool = field(default=False, init=False)
    """Set once the login was renewed for this call."""
    authorization: str | None = field(default=None, init=False, repr=False)
    """The header that was sent last."""

    @property
    def is_poll(self) -> bool:
        """Whether the call only waits for something to happen, so that silence is normal."""
        return self.wait_s > 0 and self.method != "job_exec"


@dataclass(frozen=True)
class _FailedAttempt:
    """An attempt that ended without a final response."""

    url: str
    reason: str
    pause_s: float = 0.0
    sent: bool = False
    certificate: bool = False
    masterless: bool = False
    refusal: errors.RpcError | None = None
    """A retryable error from the master. Trying other nodes in this round would not help."""


@dataclass(frozen=True)
class _Answer:
    value: Any


class Protocol:
    """Runs the calls of one client, and holds its nodes, credentials and cluster clock."""

    def __init__(
        self,
        target: Target,
        *,
        monotonic: Callable[[], float] = time.monotonic,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self.target = target
        self.credentials = target.credentials
        self.members = Members(target.urls)
        self.clock = ClusterClock()
        self._monotonic = monotonic
        self.jitter = jitter
        self._call_ids = itertools.count(1)
        self._values_revision = 0

    def now(self) -> float:
        """Seconds on a clock that never jumps."""
        return self._monotonic()

    def run(self, call: Call) -> Steps[Any]:
        """Carries out one call and returns its result."""
        budget_s = self.target.timeout_s if call.budget_s is None else call.budget_s
        deadline = self._monotonic() + budget_s
        attempts: dict[str, _FailedAttempt] = {}
        is_for_any_node = call.method == "values"
        order = self.members.in_reader_order if is_for_any_node else self.members.in_order
        for round_number in itertools.count():
            for url in order():
                asked_at, was_patient = self._monotonic(), call.is_patient
                outcome = yield from self._try_node(call, url, deadline)
                if isinstance(outcome, _Answer):
                    is_stale = is_for_any_node and outcome.value["stale"]
                    if call.login and not call.ends_login and not is_stale:
                        yield from self._discover_nodes()
                    return outcome.value
                # Time spent in the requested long poll does not count against the deadline. A node
                # that is cut off ends the poll with a refusal. Only the first round allows for
                # that, because a node that forwards calls also takes seconds for each refusal.
                may_end_poll = is_for_any_node or outcome.refusal is not None
                if call.is_patient and not was_patient:
                    deadline += call.wait_s + FIRST_ATTEMPT_S
                elif outcome.sent or (may_end_poll and round_number == 0):
                    deadline += min(self._monotonic() - asked_at, max(call.wait_s, call.work_s))
                attempts.pop(outcome.url, None)
                attempts[outcome.url] = outcome
                if is_for_any_node:
                    self.members.leave_reader(url)
                is_final = outcome.refusal is not None and not is_for_any_node
                if is_final or self._monotonic() >= deadline:
                    break
            pause_s = self._pause_s(round_number, attempts)
            all_untrusted = all(attempt.certificate for attempt in attempts.values())
            if all_untrusted or self._monotonic() + pause_s >= deadline:
                raise _final_error(call, list(attempts.values()))
            yield Pause(pause_s)
        raise AssertionError("the rounds never end by themselves")

    def login(
        self,
        user: str,
        password: str,
        ttl_s: int | None,
        budget_s: float | None = None,
        code: str | None = None,
    ) -> Steps[Login]:
        """Obtains a token and uses it from now on.

        A retry at worst leaves an unused token, but a code counts only once.
        """
        params: list[Any] = [user, password] if ttl_s is None else [user, password, ttl_s]
        resend = Resend.FREELY
        if code is not None:
            params, resend = [user, password, ttl_s, code], Resend.UNSENT
        answer = yield from self.run(
            Call("user_login", params, resend, login=False, budget_s=budget_s)
        )
        login = login_from_wire(answer)
        self.credentials.adopt(login, ttl_s)
        return login

    def _discover_nodes(self) -> Steps[None]:
        """Refreshes the list of discovered nodes, if that is due."""
        if not self.target.learn or not self.members.claim_discovery(self._monotonic()):
            return
        call = Call("job_exec", ["node_list", {"volatile": True}], Resend.FREELY, budget_s=LEARN_S)
        try:
            answer = yield from self.run(call)
        except errors.TiebeamError:
            return
        self.members.learn(_node_urls(answer))

    def _try_node(self, call: Call, url: str, deadline: float) -> Steps[_Answer | _FailedAttempt]:
        """Sends the call to one node and follows its redirects."""
        address = url + (call.transfer.path if call.transfer else "/")
        for _ in range(HOPS_MAX + 1):
            call_id = next(self._call_ids)
            reply = yield from self._send(call, address, call_id, deadline)
            member = origin(httpx.URL(address))
            if isinstance(reply, SendFailure):
                return self._on_send_failure(call, member, reply)
            self.clock.observe(reply.headers.get("date"))
            if reply.status == 302:
                address = _redirect_url(address, reply)
            elif reply.status == 401:
                yield from self._renew(call, deadline)
            elif reply.has_no_master:
                self.members.avoid(member)
                return _FailedAttempt(member, "no master", _retry_after_s(reply), masterless=True)
            elif reply.status == 503:
                # This attempt has already waited for the directory.
                why = reply.body.decode(errors="replace").strip()
                if call.uncertain and call.request_id is not None:
                    raise _final_error(call, [_FailedAttempt(member, why)])
                raise errors.TooBusy(why)
            else:
                if call.method != "values":
                    self.members.prefer(member)
                return self._handle_reply(call, member, reply, call_id)
        return _FailedAttempt(url, f"more than {HOPS_MAX} redirects")

    def _send(
        self, call: Call, address: str, call_id: int, deadline: float
    ) -> Steps[Reply | SendFailure]:
        headers = {
            "accept": "application/json",
            "content-type": "application/json",
            "user-agent": f"tiebeam-python/{__version__}",
        }
        call.authorization = self.credentials.header() if call.login else None
        if call.authorization is not None:
            headers["authorization"] = call.authorization
        left_s = max(deadline - self._monotonic(), 0.001)
        answer_s = left_s
        if call.resend is Resend.FREELY:
            # Limit the attempt, so that a hung node leaves time to try another.
            answer_s = min(left_s, ATTEMPT_S)
        answer_s += max(call.wait_s, call.work_s)
        first_s = call.wait_s + FIRST_ATTEMPT_S
        member = origin(httpx.URL(address))
        may_leave = (
            call.resend is Resend.FREELY
            and not call.transfer
            and self.members.has_other_than(member)
        )
        is_shortened = may_leave and first_s < answer_s and not call.is_patient
        sent_at = self._monotonic()
        watch = functools.partial(self._until_replaced, member, sent_at)
        reply = yield Send(
            url=address,
            headers=headers,
            body=_jsonrpc.encode(call.method, call.params, call_id),
            connect_s=min(left_s, CONNECT_S),
            answer_s=first_s if is_shortened else answer_s,
            transfer=call.transfer,
            watch=watch if may_leave and not call.is_poll else None,
        )
        if not isinstance(reply, (Reply, SendFailure)):
            raise TypeError("a Send is answered by a Reply or a SendFailure")
        if is_shortened and isinstance(reply, SendFailure) and reply.sent:
            call.is_patient = self._monotonic() - sent_at >= first_s
        return reply

    def _until_replaced(self, silent: str, sent_at: float) -> Steps[SendFailure]:
        """Ends once another node has named another master, and `silent` does not answer at all."""
        while self.members.replaced_at.get(silent, -math.inf) < sent_at:
            other = self.members.claim_probe(silent, self._monotonic())
            if other is not None and (yield from self._knows_successor(other, silent)):
                self.members.replaced_at[silent] = self._monotonic()
                self.members.prefer(other)
            else:
                yield Pause(PROBE_POLL_S)
        return SendFailure("it does not answer, and another node is the master", sent=True)

    def _knows_successor(self, other: str, silent: str) -> Steps[bool]:
        asked_at = self._monotonic()
        answer = yield _ask_for_master(other, PROBE_EVERY_S)
        if not isinstance(answer, Reply) or answer.status != 200:
            return False
        try:
            if member_url(answer.body.decode()) == silent:
                return False
        except ValueError:
            return False
        # The silent address may be another name of that master, or a node or proxy that forwards
        # to it. Each of those answers this question at once.
        answer = yield _ask_for_master(silent, GRACE_S + self._monotonic() - asked_at)
        return not isinstance(answer, Reply)

    def _on_send_failure(self, call: Call, member: str, failure: SendFailure) -> _FailedAttempt:
        self.members.avoid(member, is_silent=True)
        attempt = _FailedAttempt(
            member, failure.reason, sent=failure.sent, certificate=failure.certificate
        )
        if failure.sent:
            call.uncertain = True
            if call.resend is Resend.UNSENT:
                raise _final_error(call, [attempt])
        if failure.broken:
            _count_lost_master(call, errors.MemberFailure(member, failure.reason))
        return attempt

    def _renew(self, call: Call, deadline: float) -> Steps[None]:
        """Handles a 401 by renewing the client's own token. Raises if that is not possible."""
        if call.login and not call.ends_login:
            self.credentials.reload()
        if call.login and call.authorization != self.credentials.header():
            return  # the file or another thread has a new login, so retry with that
        renewal = None if call.ends_login else self.credentials.renewal()
        try:
            if renewal is None or call.renewed or not call.login:
                raise errors.LoginFailed("the login was not accepted")
            call.renewed = True
            yield from self.login(*renewal, budget_s=deadline - self._monotonic())
        except errors.TiebeamError as error:
            if not call.uncertain or call.request_id is None:
                raise
            # An earlier attempt may have created a job that invalidated the login.
            raise errors.AnswerLost(
                f"{call.method} was sent, its answer did not come, and the login holds no more",
                getattr(error, "failures", ()),
                call.request_id,
            ) from error

    def _handle_reply(
        self, call: Call, member: str, reply: Reply, call_id: int
    ) -> _Answer | _FailedAttempt:
        try:
            if reply.status != 200:
                raise _http_error(reply, call)
            answer = None if call.transfer else _jsonrpc.decode(reply.body, call_id)
            return self._check_age(member, answer) if call.method == "values" else _Answer(answer)
        except errors.TiebeamError as error:
            if isinstance(error, errors.OutcomeUnknown):
                call.uncertain = True
                _count_lost_master(call, errors.MemberFailure(member, error.name))
            # The node reports in `retryable` whether a retry is safe.
            if isinstance(error, errors.RpcError) and error.retryable:
                return _FailedAttempt(member, error.name, _retry_after_s(reply), refusal=error)
            if (
                not call.uncertain
                or call.request_id is None
                or not isinstance(error, _INCONCLUSIVE_ERRORS)
            ):
                raise
            raise errors.AnswerLost(
                f"{call.method} was sent, its answer did not come; sent again: {error}",
                [errors.MemberFailure(member, str(error))],
                call.request_id,
            ) from error

    def _check_age(self, member: str, values: Any) -> _Answer | _FailedAttempt:
        """Only a stale answer can be too old, because a restore can lower the revision."""
        if values["stale"]:
            # Another node may be on the majority's side.
            self.members.leave_reader(member)
            if values["revision"] < self._values_revision:
                return _FailedAttempt(member, "no master, and older values", masterless=True)
        self._values_revision = values["revision"]
        return _Answer(values)

    def _pause_s(self, round_number: int, attempts: dict[str, _FailedAttempt]) -> float:
        """Exponential backoff, with half of it randomized to avoid a thundering herd."""
        longest_s = min(PAUSE_FIRST_S * 2.0 ** min(round_number, 16), PAUSE_MAX_S)
        pause_s = longest_s * (0.5 + self.jitter() / 2)
        # Obey `Retry-After` only if all nodes sent it, because another node may have a master.
        retry_after_s = min((attempt.pause_s for attempt in attempts.values()), default=0.0)
        return max(pause_s, retry_after_s)


def _ask_for_master(url: str, timeout_s: float) -> Send:
    return Send(f"{url}/master?info_type=endpoint", {}, b"", timeout_s, timeout_s)


def _count_lost_master(call: Call, failure: errors.MemberFailure) -> None:
    if call.request_id is None or call.transfer:
        return
    call.lost_masters += 1
    if call.lost_masters == LOST_MASTERS_MAX:
        raise errors.AnswerLost(
            f"{LOST_MASTERS_MAX} masters were lost during {call.method}, which may be the cause",
            [failure],
            call.request_id,
        )
    if call.lost_masters == LOST_MASTERS_TO_STOP_WAITING and call.wait_s:
        job, kwargs = cast("list[Any]", call.params)
        call.params, call.wait_s = [job, {**kwargs, "wait_s": 0}], 0.0


def _node_urls(answer: Any) -> list[str]:
    """Extracts the node URLs from a `node_list` result, skipping invalid addresses."""
    output = answer.get("result_output") if isinstance(answer, dict) else None
    urls = []
    for node in output.values() if isinstance(output, dict) else ():
        address = node.get("address") if isinstance(node, dict) else None
        if isinstance(address, str):
            try:
                urls.append(member_url(address))
            except ValueError:
                continue
    return urls


def _redirect_url(address: str, reply: Reply) -> str:
    try:
        location = httpx.URL(address).join(reply.headers.get("location", ""))
    except httpx.InvalidURL:
        raise errors.ProtocolError("a redirect to something that is no URL") from None
    if location.scheme != "https" or not location.host:
        raise errors.InsecureRedirect("a redirect to an address that is not https")
    # Drop any credentials in the redirect URL, so that they cannot replace the client's.
    return origin(location) + location.raw_path.decode("ascii")


def _retry_after_s(reply: Reply) -> float:
    text = reply.headers.get("retry-after", "")
    return min(float(text), RETRY_AFTER_MAX_S) if text.isdecimal() else 0.0


def _http_error(reply: Reply, call: Call) -> errors.TiebeamError:
    body_text = " ".join(reply.body[:500].decode("utf-8", "replace").split())[:200]
    if reply.status == 403:
        return errors.Forbidden(body_text or "refused by the node")
    if reply.status == 413:
        return errors.TooLarge(body_text or "the request is too large")
    if call.transfer:
        return errors.TransferRefused(body_text, reply.status)
    more = f": {body_text}" if body_text else ""
    return errors.ProtocolError(f"the node answered with HTTP status {reply.status}{more}")


def _final_error(call: Call, attempts: list[_FailedAttempt]) -> errors.TiebeamError:
    """The most informative error for a call that timed out or may not be retried."""
    refusal = attempts[-1].refusal
    lost = call.uncertain and (call.resend is Resend.UNSENT or call.request_id is not None)
    # A busy error must not hide an earlier attempt whose response was lost.
    if refusal is not None and (not lost or isinstance(refusal, errors.OutcomeUnknown)):
        refusal.request_id = refusal.request_id or call.request_id
        return refusal
    failures = [errors.MemberFailure(attempt.url, attempt.reason) for attempt in attempts]
    summary = "; ".join(f"{url}: {reason}" for url, reason in failures)
    if lost:
        return errors.AnswerLost(
            f"{call.method} was sent, its answer did not come ({summary})",
            failures,
            call.request_id,
        )
    if all(attempt.certificate for attempt in attempts):
        return errors.CertificateRejected(f"a certificate is refused ({summary})", failures)
    if any(attempt.masterless for attempt in attempts):
        error = errors.NoMaster(f"the cluster has no master ({summary})", retryable=True)
        error.failures = tuple(failures)
        return error
    return errors.Unreachable(f"no member answered ({summary})", failures)
