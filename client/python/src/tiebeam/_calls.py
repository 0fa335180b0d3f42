"""The generators that implement every call of both `Client` and `AsyncClient`.

Each method yields steps (`_protocol.py`) and does no I/O. Its docstring is the public one. A call
is retried after a lost response unless its docstring says otherwise.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, TypedDict

from . import _errors as errors
from ._events import EventStream
from ._flow import Flow
from ._follow import Follower
from ._history import HistoryCalls
from ._jsonrpc import Params
from ._protocol import PAUSE_MAX_S, POLL_S, Call, Pause, Protocol, Resend, Steps
from ._request_id import request_id as new_request_id
from ._results import (
    Event,
    Gap,
    Identity,
    JobDescription,
    JobRecord,
    JobResult,
    Login,
    identity_from_wire,
)
from ._target import PathText
from ._transfer import Download, Upload, open_destination, open_source

if TYPE_CHECKING:
    from typing_extensions import Unpack

WORK_S = 25
"""A job without commands, such as a long search, is computed before `job_exec` answers."""
TRANSFER_WAIT_S = 600
"""A node may first have to verify a large file, or to copy it to other nodes."""
_MAY_END_LOGIN = ("user_passwd", "user_modify", "user_delete")
"""After these jobs the caller may be unable to fetch the result with a second call."""
_NO_DEFAULT = object()
_UPDATE_ATTEMPTS_MAX = 100
_UPDATE_PAUSE_STEP_S = 0.02
_MISSING_PATH = "there is nothing at "
"""The start of the error with which `config_get` fails for a path that does not exist. Only a
cluster with a node of 0.2.0 needs it, because that names no cause."""


class StartOptions(TypedDict, total=False):
    """Options for starting a job. Omitted options use the cluster's defaults."""

    dry_run: bool
    """Plan only: nothing changes, the result has a `plan`."""
    volatile: bool
    """Only for reads and for dry runs of values: answer without keeping a record."""
    request_id: str
    """Idempotency key, at most 64 characters. One is made if none is given."""
    reason: str
    """The reason for the job, stored in its record."""
    not_before: str
    """RFC 3339 time until which the job waits."""
    start_within_s: float
    """The job times out if it cannot start this many seconds after the call or `not_before`."""
    deadline_s: float
    """The cluster stops the job if it has not finished in this time."""
    confirm_within_s: float
    """The change is undone unless `config_confirm` comes in this time."""
    plan: str
    """The job id of a dry run. The job does exactly what that showed, or ends in conflict."""


class ExecOptions(StartOptions, total=False):
    """`StartOptions`, plus the options of `exec` that control waiting."""

    check: bool
    timeout: float | None


class Calls(HistoryCalls):
    """The calls of one client."""

    def __init__(self, protocol: Protocol) -> None:
        self.protocol = protocol

    def call(self, method: str, params: Params = (), *, idempotent: bool = False) -> Steps[Any]:
        """Calls any RPC method and returns its result as it came.

        Args:
            method: The method's name, such as `system.listMethods`.
            params: Its arguments by position (a sequence) or by name (a mapping).
            idempotent: Whether the call may be sent again after its answer was lost. Without it
                such a call raises `AnswerLost`.
        """
        resend = Resend.FREELY if idempotent else Resend.UNSENT
        return (yield from self.protocol.run(Call(method, params, resend)))

    # Jobs: the catalogue

    def job_list(self) -> Steps[list[str]]:
        """The names of all jobs that this cluster knows, sorted."""
        return [str(name) for name in (yield from self._read("job_list"))]

    def job_help(self, job: str) -> Steps[str]:
        """A job's help text. Raises `UnknownJob`."""
        return str((yield from self._read("job_help", job)))

    def job_desc(self, job: str) -> Steps[JobDescription]:
        """A job's declaration. Raises `UnknownJob`."""
        return JobDescription.from_wire(job, (yield from self._read("job_desc", job)))

    # Jobs: running them

    def exec(
        self,
        job: str,
        params: Mapping[str, Any] | None = None,
        *,
        check: bool = True,
        timeout: float | None = None,
        **options: Unpack[StartOptions],
    ) -> Steps[JobResult]:
        """Runs a job, waits until it has reached its last stage, and returns its result.

        The job carries a `request_id`, so it is sent again after any failure of the network
        without ever running twice.

        Args:
            job: The job's name.
            params: Its parameters.
            check: Raise the matching `JobFailed` unless the outcome is ok.
            timeout: How many seconds to wait for the job; `None`: as long as it takes. The job
                itself runs on (see `deadline_s`): `Unfinished` is raised, or returned as a
                result with code 5 if `check` is false.
            **options: See `StartOptions`.

        Raises:
            RpcError: The cluster refused the call (`UnknownJob`, `InvalidParameter`, …).
            JobFailed: The outcome is not ok, and `check` is true.
            AnswerLost: The job may be running, but its start or its result could not be confirmed
                in time. The error holds the `request_id`.
            Unreachable: No member answered, and the job does not run.
        """
        end = None if timeout is None else self.protocol.now() + timeout
        wait_s = self._poll_wait_s(end, WORK_S)
        answer, key = yield from self._submit("job_exec", job, params, options, wait_s)
        result = JobResult.from_wire(answer)
        if not result.finished:
            # Only the answer of `job_exec` has the warnings about the parameters.
            early = result.warnings
            result = yield from self._await_result(result, end, key)
            late = [it for it in early if it not in result.warnings]
            result = dataclasses.replace(result, warnings=(*result.warnings, *late))
            if result.finished and job == "config_get" and params and params.get("reveal"):
                # Only the answer of `job_exec` has the secrets.
                again = {**options, "request_id": key}
                answer, _ = yield from self._submit("job_exec", job, params, again, wait_s)
                result = JobResult.from_wire(answer)
        return result.check() if check else result

    def start(
        self,
        job: str,
        params: Mapping[str, Any] | None = None,
        **options: Unpack[StartOptions],
    ) -> Steps[str]:
        """Starts a job and returns its id, which the cluster has stored durably by then.

        Like `exec`, a start is sent again with the same `request_id` and never runs twice.
        """
        answer, _ = yield from self._submit("job_start", job, params, options, None)
        return str(answer)

    def wait(self, job_id: str, timeout: float | None = None) -> Steps[bool]:
        """Waits until the job has reached its last stage; false if `timeout` seconds pass first.

        `timeout` is rounded up to whole seconds.
        """
        end = None if timeout is None else self.protocol.now() + timeout
        return (yield from self._await_end(job_id, end))

    def finished(self, job_id: str) -> Steps[bool]:
        """Whether the job has reached its last stage. Does not wait."""
        return (yield from self._read("job_finished", job_id)) is True

    def result(self, job_id: str) -> Steps[JobResult]:
        """The job's current result. While the job runs, `finished` is false.

        A failed job raises no exception here. Call `check()` on the result for that.
        """
        return JobResult.from_wire((yield from self._read("job_result", job_id)))

    def info(self, job_id: str) -> Steps[JobRecord]:
        """The job's current record: stage times, command states, user and reason."""
        return _as_record((yield from self._read("job_info", job_id)))

    def file(self, job_id: str, command: str | None = None) -> Steps[str]:
        """The job file: the record as YAML text, the same bytes on every node.

        If `command` is given, returns that command's full output instead.
        """
        command_args = () if command is None else (command,)
        return str((yield from self._read("job_file", job_id, *command_args)))

    def cancel(self, job_id: str) -> Steps[str]:
        """Cancels a job: `cancelled`, `stopping` or `too_late`.

        Cancelling is idempotent, so the call is retried after a lost response. The retry may return
        `stopping` or `too_late` although the first request cancelled the job.
        """
        return str((yield from self._read("job_cancel", job_id)))

    def event_cursor(self) -> Steps[str]:
        """The cursor after the newest event. As `since` of `events`, it gives all later ones."""
        events = yield from self._read("events", {"jobs": "mine"}, 0)
        return str(events[-1]["cursor"])

    def events(
        self,
        *,
        jobs: str | Sequence[str] = "mine",
        kinds: Sequence[str] = (),
        since: str | None = None,
        idle_timeout: float | None = None,
    ) -> Flow[Event | Gap]:
        """Iterates over events as they happen, indefinitely.

        After a lost connection or a change of master, the stream resumes after the last event
        received. A `Gap` replaces events that the cluster no longer retains.

        Args:
            jobs: `mine`, `all`, or a list of job ids.
            kinds: Of `stage`, `command`, `progress`, `config`, `node`, `cluster`, `master`; none
                means the first four: events that are about no job come only if their kind is named.
            since: A cursor. The stream starts with the events after it. Without one, it starts at
                the loop's first turn. To see all of a job, take `event_cursor` before its start.
            idle_timeout: Ends the iteration when nothing came for this many seconds.
        """
        stream = EventStream(
            self.protocol, jobs=jobs, kinds=kinds, since=since, idle_timeout=idle_timeout
        )
        return stream.steps()

    # Files

    def upload(
        self, source: PathText | bytes | IO[bytes], to: str, *, reason: str | None = None
    ) -> Steps[int]:
        """Stores a local file, bytes or an open file as `BUCKET/PATH`, and returns the size.

        The cluster has the whole file afterwards, or still the old one. Raises `TransferRefused`.
        """
        with open_source(source) as file:
            upload = Upload(to, file, reason)
            # A short call first passes over a node that hangs, and renews an expired login.
            yield from self.job_list()
            call = Call("upload", (), Resend.FREELY, TRANSFER_WAIT_S, transfer=upload)
            yield from self.protocol.run(call)
            return upload.size

    def download(self, path: str, to: PathText | IO[bytes]) -> Steps[int]:
        """Writes `BUCKET/PATH` to a local path or an open file, and returns the size.

        After an error, a path is untouched, and an open file may have a part. Raises
        `TransferRefused`.
        """
        with open_destination(to) as file:
            download = Download(path, file)
            call = Call("download", (), Resend.FREELY, TRANSFER_WAIT_S, transfer=download)
            yield from self.protocol.run(call)
            return download.verify()

    # The caller

    def login(self, ttl_s: int | None = None, *, code: str | None = None) -> Steps[Login]:
        """Exchanges the password for a token and sends that from now on.

        Checking a password is slow on purpose; a token is checked at once. When it expires the
        client logs in again by itself.

        Args:
            ttl_s: The token's life in seconds; the cluster's default is 8 hours.
            code: The code of the user's second factor. Such a login is not renewed by itself.

        Raises:
            CodeRequired: The user has a second factor, and the code is missing or wrong.
            ValueError: The client was made without a user and password.
        """
        user, password = self.protocol.credentials.password()
        return (yield from self.protocol.login(user, password, ttl_s, code=code))

    def verify(self, code: str) -> Steps[None]:
        """Gives a code of the second factor, after a job has raised `CodeRequired`.

        It lasts five minutes.
        """
        yield from self.protocol.run(Call("user_verify", [code], Resend.UNSENT))

    def logout(self) -> Steps[None]:
        """Revokes the current token, if any. Later calls use the password again."""
        token = self.protocol.credentials.current()
        if token is None:
            return
        call = Call("user_logout", [token], Resend.FREELY, ends_login=True)
        try:
            # A rejected token is already invalid.
            with contextlib.suppress(errors.LoginFailed):
                yield from self.protocol.run(call)
        finally:
            self.protocol.credentials.forget(token)

    def state(self) -> Steps[Identity]:
        """The identity under which the caller is authenticated."""
        return identity_from_wire((yield from self._read("user_state")))

    def user_init(self, name: str, one_time_secret: str, password: str) -> Steps[None]:
        """Sets the first password of a user who was created without one.

        The secret works only once, so a lost response raises `AnswerLost` without a retry. Log in
        with the new password to find out whether it was set.
        """
        params = [name, one_time_secret, password]
        yield from self.protocol.run(Call("user_init", params, Resend.UNSENT, login=False))

    # The configuration

    def config_get(
        self,
        path: str | None = None,
        *,
        revision: int | None = None,
        default: Any = _NO_DEFAULT,
        volatile: bool = False,
        reveal: bool = False,
    ) -> Steps[Any]:
        """The configuration, or the part of it at `path` (`users/alice`), at any kept revision.

        If the path does not exist, this returns `default`, or raises `Failed` without one. A
        `volatile` read leaves no record. With `reveal`, the secrets below `app` come in clear.
        """
        params = _without_none(path=path, revision=revision, reveal=reveal or None)
        result = yield from self.exec("config_get", params, check=False, volatile=volatile)
        by_words = result.cause is None and result.description.startswith(_MISSING_PATH)
        if default is not _NO_DEFAULT and (result.cause == "absent" or by_words):
            return default
        return result.check().output

    def config_watch(self, path: str, known: Any, *, timeout: float | None = None) -> Steps[Any]:
        """Waits until the value at `path` differs from `known`, and returns it.

        An absent value is `None`, and a secret is its commitment. After `timeout` seconds this
        returns the unchanged value.
        """
        end = None if timeout is None else self.protocol.now() + timeout
        digest = _guess_digest(known)
        while True:
            wait_s = 0 if timeout == 0 else max(1, self._poll_wait_s(end))
            params = [{"path": path, "known": digest}, wait_s]
            call = Call("events", params, Resend.FREELY, wait_s=wait_s)
            events = yield from self.protocol.run(call)
            value, digest = events[0].get("value", known), events[0]["digest"]
            if _differs(value, known) or (end is not None and self.protocol.now() >= end):
                return value

    def values(
        self,
        paths: Sequence[str],
        known: Mapping[str, str] | None = None,
        *,
        stale: bool = False,
        reveal: bool = False,
        wait_s: float | None = None,
    ) -> Steps[dict[str, Any]]:
        """Reads several paths at one revision. Any node answers, and keeps no record.

        Returns `{revision, stale, paths: {PATH: {revision, digest, value}}}`. An absent path has
        the revision 0 and no `value`. `known` maps paths to digests: the call then waits until one
        differs, or for `wait_s`, and only those that differ have a `value`. With `stale`, a node
        without a master answers too, unless this client has seen a higher revision. With
        `reveal`, the secrets below `app` are in clear, unless the answer is stale.
        """
        end = None if wait_s is None else self.protocol.now() + wait_s
        names = [paths] if isinstance(paths, str) else list(paths)
        query = {"paths": names, "known": dict(known or {}), "stale": stale}
        if reveal:
            query["reveal"] = True
        while True:
            poll_s = 0 if wait_s == 0 or not known else max(1, self._poll_wait_s(end))
            call = Call("values", [query, poll_s], Resend.FREELY, wait_s=poll_s)
            answer: dict[str, Any] = yield from self.protocol.run(call)
            digests = {path: entry["digest"] for path, entry in answer["paths"].items()}
            if digests != query["known"] or (end is not None and self.protocol.now() >= end):
                return answer

    def follow_values(
        self, paths: Sequence[str], *, reveal: bool = False, cache: PathText | None = None
    ) -> Flow[Any]:
        """Gives the merged values of several paths, and then each change of them.

        All come from one revision. A later path wins, maps merge, and null removes a key. Without
        `reveal`, a secret is its hash. The file `cache` keeps the values, with their secrets, for
        a start while the cluster is off.

        A missing path raises at the start. Later it only gives a warning of the logger `tiebeam`,
        as an outage does. The loss of the login or of its right always raises.
        """
        names = [paths] if isinstance(paths, str) else list(paths)
        file = None if cache is None else Path(cache)
        return Follower(self.protocol, names, reveal, file).follow()

    def config_update(
        self, path: str, function: Callable[[Any], Any], **options: Unpack[ExecOptions]
    ) -> Steps[JobResult]:
        """Replaces the value at `path` by `function` of it, and loses no concurrent change.

        An absent value is `None`. After a conflict this reads again and repeats, up to 100 times.
        Each attempt is a job of its own, so it takes no `request_id`.
        """
        if "request_id" in options:
            raise TypeError("config_update takes no request_id: use values and config_set")
        check, options["check"] = options.get("check", True), False
        for attempt in range(1, _UPDATE_ATTEMPTS_MAX + 1):
            old = (yield from self.values([path]))["paths"][path]
            new, revision = function(old.get("value")), old["revision"]
            result = yield from self.config_set(path, new, expect_revision=revision, **options)
            if result.name != "CONFLICT":
                break
            yield Pause(self.protocol.jitter() * attempt * _UPDATE_PAUSE_STEP_S)
        return result.check() if check else result

    def wait_for_rollouts(self, job_id: str, **options: Unpack[ExecOptions]) -> Steps[JobResult]:
        """Waits for the rollouts of the templates that the change of the job `job_id` concerns.

        Raises `Failed` if one of them has failed.
        """
        return (yield from self.exec("template_wait", {"job_id": job_id}, **options))

    def config_set(
        self,
        path: str,
        value: Any,
        *,
        expect_revision: int | None = None,
        secret: bool | None = None,
        secrets: Sequence[str] | None = None,
        plain: Sequence[str] | None = None,
        remove_secrets: bool | None = None,
        **options: Unpack[ExecOptions],
    ) -> Steps[JobResult]:
        """Sets the value at a path under `app`; the result has the new revision.

        With `expect_revision`, raises `ConflictOutcome` unless the last change at or below the path
        was in that revision (0 if nothing is there yet). `values` returns that revision with the
        value, and `config_update` does both steps.

        A new value that looks like a secret raises `InvalidParameter` until you say what it is:
        `secret=True` encrypts it, and `secret=False` stores it in clear. For the parts of a
        mapping, list their paths in `secrets` and `plain`. The answer stays with the path.

        A mapping that lacks a stored secret raises `InvalidParameter` too, unless you give
        `remove_secrets=True`.
        """
        if secret is not None:
            secrets, plain = ([path], plain) if secret else (secrets, [path])
        given = _without_none(expect_revision=expect_revision, secrets=secrets, plain=plain)
        given |= _without_none(remove_secrets=remove_secrets)
        # A value of None is a value (JSON null), so it is always sent.
        params = {"path": path, "value": value, **given}
        return (yield from self.exec("config_set", params, **options))

    def config_merge(
        self,
        path: str,
        value: Mapping[str, Any],
        *,
        expect_revision: int | None = None,
        secrets: Sequence[str] | None = None,
        plain: Sequence[str] | None = None,
        **options: Unpack[ExecOptions],
    ) -> Steps[JobResult]:
        """Merges a mapping into the one at a path under `app`; see `config_set` for secrets."""
        given = _without_none(expect_revision=expect_revision, secrets=secrets, plain=plain)
        params = {"path": path, "value": value, **given}
        return (yield from self.exec("config_merge", params, **options))

    def config_delete(
        self,
        path: str,
        *,
        expect_revision: int | None = None,
        **options: Unpack[ExecOptions],
    ) -> Steps[JobResult]:
        """Removes what is at a path under `app`."""
        params = {"path": path, **_without_none(expect_revision=expect_revision)}
        return (yield from self.exec("config_delete", params, **options))

    def config_change(
        self,
        *,
        set: Mapping[str, Any] | None = None,
        delete: Sequence[str] | None = None,
        expect: Mapping[str, int] | None = None,
        secrets: Sequence[str] | None = None,
        plain: Sequence[str] | None = None,
        remove_secrets: bool | None = None,
        **options: Unpack[ExecOptions],
    ) -> Steps[JobResult]:
        """Sets and deletes several paths under `app` in one revision.

        Raises `ConflictOutcome`, and changes nothing, if a path of `expect` has another revision.
        """
        params = _without_none(set=set, delete=delete, expect=expect, secrets=secrets, plain=plain)
        params |= _without_none(remove_secrets=remove_secrets)
        return (yield from self.exec("config_change", params, **options))

    def config_diff(self, first: int, last: int | None = None) -> Steps[Any]:
        """What changed between two revisions; `last` defaults to the newest."""
        return (
            yield from self.exec("config_diff", {"from": first, **_without_none(to=last)})
        ).output

    def config_log(
        self,
        path: str | None = None,
        *,
        since: str | None = None,
        limit: int | None = None,
    ) -> Steps[Any]:
        """The revisions: number, time, user, job, reason, summary."""
        params = _without_none(path=path, since=since, limit=limit)
        return (yield from self.exec("config_log", params)).output

    def config_blame(self, path: str) -> Steps[Any]:
        """For each leaf below a path: the revision, job, user and time that wrote it."""
        return (yield from self.exec("config_blame", {"path": path})).output

    def config_rollback(
        self,
        revision: int,
        path: str | None = None,
        **options: Unpack[ExecOptions],
    ) -> Steps[JobResult]:
        """Makes a new revision with the content of an old one."""
        params = {"revision": revision, **_without_none(path=path)}
        return (yield from self.exec("config_rollback", params, **options))

    # Helpers

    def _read(self, method: str, *params: Any) -> Steps[Any]:
        return (yield from self.protocol.run(Call(method, params, Resend.FREELY)))

    def _submit(
        self,
        method: str,
        job: str,
        params: Mapping[str, Any] | None,
        options: Mapping[str, Any],
        wait_s: int | None,
    ) -> Steps[tuple[Any, str]]:
        """Submits a job. Returns the response and the idempotency key that was used."""
        unknown = options.keys() - StartOptions.__annotations__.keys()
        if unknown:
            raise TypeError(f"no such option: {', '.join(sorted(unknown))}")
        set_options = {key: value for key, value in options.items() if value is not None}
        is_generated_key = "request_id" not in set_options
        for attempt in (1, 2):
            key = str(
                new_request_id(self.protocol.clock)
                if is_generated_key
                else set_options["request_id"]
            )
            if attempt == 2:
                key = f"n-{key}"  # a key without a timestamp never expires
            kwargs = {"params": dict(params or {}), **set_options, "request_id": key}
            call = Call(method, [job, kwargs], Resend.FREELY, request_id=key)
            if wait_s is not None:
                call.work_s = wait_s
                poll_s = WORK_S if job in _MAY_END_LOGIN else POLL_S
                call.wait_s = kwargs["wait_s"] = min(wait_s, poll_s)
            try:
                return (yield from self.protocol.run(call)), key
            except errors.Conflict as conflict:
                # The first key's timestamp comes from this machine or the contacted node, whose
                # clock may be far behind. The job certainly did not run, so a new key is safe.
                # A master of 0.2.0 names no cause.
                by_words = conflict.cause is None and "expired" in conflict.message
                expired = conflict.cause == "request_id_expired" or by_words
                if attempt == 2 or not is_generated_key or call.uncertain or not expired:
                    raise
        raise AssertionError("the second attempt returns or raises")

    def _poll_wait_s(self, end: float | None, most_s: int = POLL_S) -> int:
        """The duration of the next long poll in whole seconds, limited by `end`."""
        if end is None:
            return most_s
        return max(0, min(most_s, math.ceil(end - self.protocol.now())))

    def _await_result(self, started: JobResult, end: float | None, key: str) -> Steps[JobResult]:
        """Waits for a running job's result. Returns `started` if `end` comes first."""
        try:
            if (yield from self._await_end(started.job_id, end)):
                return (yield from self.result(started.job_id))
        except errors.TiebeamError as error:
            # The original error would wrongly imply that no job was created.
            raise errors.AnswerLost(
                f"job {started.job_id} was started, its result did not come ({error})",
                getattr(error, "failures", ()),
                key,
            ) from error
        return started

    def _await_end(self, job_id: str, end: float | None) -> Steps[bool]:
        while True:
            wait_s = self._poll_wait_s(end)
            asked_at = self.protocol.now()
            call = Call("job_wait", [job_id, wait_s], Resend.FREELY, wait_s=wait_s)
            if (yield from self.protocol.run(call)) is True:
                return True
            if end is not None and self.protocol.now() >= end:
                return False
            if self.protocol.now() - asked_at < wait_s / 2:
                # A draining node responds early. Another node will take over shortly.
                yield Pause(PAUSE_MAX_S)


def _differs(value: Any, known: Any) -> bool:
    """Like `!=`, for which `True` equals `1`. Here a boolean differs from every number."""
    if isinstance(value, dict) and isinstance(known, Mapping):
        return value.keys() != known.keys() or any(_differs(value[k], known[k]) for k in value)
    if isinstance(value, list) and isinstance(known, list):
        return len(value) != len(known) or any(map(_differs, value, known))
    return bool(value != known) or isinstance(value, bool) != isinstance(known, bool)


def _guess_digest(value: Any) -> str:
    """The daemon's digest of most values. A wrong guess, as for some floats, costs one call."""
    try:
        text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        return hashlib.sha256(text.encode()).hexdigest()
    except (TypeError, ValueError):
        return ""


def _without_none(**params: Any) -> dict[str, Any]:
    return {key: value for key, value in params.items() if value is not None}


def _as_record(value: Any) -> JobRecord:
    if not isinstance(value, dict):
        raise errors.ProtocolError("not a record")
    record: JobRecord = value  # type: ignore[assignment]  # the node guarantees the fields
    return record
