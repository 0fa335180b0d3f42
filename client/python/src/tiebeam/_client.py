"""The two clients: the same operations, driven with blocking I/O or with asyncio.

A client only performs the steps that a call yields. All decisions are made in `_protocol.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import threading
import time
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Mapping
from types import TracebackType
from typing import Any, ClassVar, TypeVar

import httpx

from ._binding import operation, stream
from ._calls import Calls
from ._flow import Done, Emit, Flow, advance
from ._jobs import Jobs as Jobs
from ._leases import Lease, Lock
from ._names import LOOK_UP_S, AddressCache, LookUp, Post, look_up
from ._nearby import find_cluster
from ._pools import Pools
from ._protocol import SILENCE_S, Pause, Protocol, Reply, Send, SendFailure, Steps
from ._results import JobResult
from ._target import Authority, Certificate, FileToken, PathText, arguments_from_environment, target
from ._transfer import PIECE_BYTES, Download, Upload
from ._transport import Connection, NodeLeft, Watch

T = TypeVar("T")
AnyClient = TypeVar("AnyClient", bound="_BaseClient")

_CERTIFICATE_ALERTS = {
    "BAD_CERTIFICATE",
    "CERTIFICATE_EXPIRED",
    "CERTIFICATE_REQUIRED",
    "CERTIFICATE_REVOKED",
    "CERTIFICATE_UNKNOWN",
    "DECRYPT_ERROR",
    "UNKNOWN_CA",
    "UNSUPPORTED_CERTIFICATE",
}
_UNSENT_ERRORS = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
"""Failures that come before the first byte of a request."""
_LOCAL = "http://localhost"
"""The socket has no TLS."""


class _BaseClient:
    """Base class of both clients, with the connection settings and all operations."""

    asynchronous: ClassVar[bool] = False

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        ca: Authority = None,
        user: str | None = None,
        password: str | None = None,
        password_file: PathText | None = None,
        token: str | None = None,
        cert: Certificate | None = None,
        timeout: float = 30.0,
        learn: bool = True,
    ) -> None:
        """A client of one cluster. Nothing is sent yet.

        Args:
            urls: One or more members, as `https://host:port`. Any will do: the client finds the
                master. More than one keeps it working while a member is down. Without any, the
                client tries the `TIEBEAM_*` variables, the saved `tiebeam login`, then the socket.
            ca: The file with the cluster's CA, or an `ssl.SSLContext`. Without it the system's
                CA certificates are trusted. Certificates are always verified.
            user: The user's name.
            password: The user's password.
            password_file: A file that holds the password and nothing else.
            token: A token from an earlier login, in place of a password.
            cert: A client certificate: a PEM file with its key, or `(cert, key)`, or
                `(cert, key, password)`.
            timeout: Seconds for one call with all its redirects and retries. Waiting for a job
                is not counted: see the `timeout` of `exec` and `wait`. Nor are the 3 s after which
                the client first leaves a silent node.
            learn: Whether the client asks the cluster, after a call and once a minute at most, for
                its other members, and fails over to them when those in `urls` are down. They are
                verified like all others, with the same `ca`.

        Proxies and other settings of the environment are not used; `from_environment` reads the
        `TIEBEAM_*` variables.

        Raises:
            ValueError: The arguments contradict each other, or a URL is not one of a member.
            OSError: A file cannot be read (`ssl.SSLError`: it holds no certificate).
        """
        explicit = {"ca": ca, "user": user, "cert": cert, "password": password, "token": token}
        explicit = {
            key: value
            for key, value in {**explicit, "password_file": password_file}.items()
            if value is not None
        }
        self._socket: str | None
        found, self._socket = find_cluster(os.environ) if urls is None else ({"urls": urls}, None)
        if explicit.keys() - {"ca"}:
            if self._socket:
                raise ValueError("the local socket takes no login; give `urls`")
            # The saved secret belongs to a different login.
            found = {key: value for key, value in found.items() if key in ("urls", "ca", "user")}
        arguments: dict[str, Any] = {"timeout": timeout, "learn": learn, **found, **explicit}
        self._target = target(**arguments)
        self._calls = Calls(Protocol(self._target))
        self._addresses = AddressCache()
        self._open(self._target.tls)

    def _open(self, tls: ssl.SSLContext) -> None:
        """Creates the connection pool without connecting."""
        raise NotImplementedError

    @classmethod
    def from_environment(
        cls: type[AnyClient], environ: Mapping[str, str] | None = None, **arguments: Any
    ) -> AnyClient:
        """A client for the cluster that the `TIEBEAM_*` variables name.

        Reads `TIEBEAM_URL` (comma-separated), `TIEBEAM_CA`, `TIEBEAM_USER`,
        `TIEBEAM_PASSWORD_FILE` or else `TIEBEAM_TOKEN_FILE`, and `TIEBEAM_DEV`, the `dev.json` of a
        development cluster. Explicit arguments override the variables.
        """
        variables = dict(os.environ if environ is None else environ)
        if "urls" in arguments:
            urls = arguments["urls"]
            arguments["urls"] = [urls] if isinstance(urls, str) else list(urls)
            # The URLs also determine whether the `TIEBEAM_DEV` cluster applies.
            variables["TIEBEAM_URL"] = ",".join(arguments["urls"])
        found = arguments_from_environment(variables)
        if arguments.keys() & {"password", "password_file", "token"}:
            found.pop("password_file", None)
        elif "password_file" not in found and (token_file := variables.get("TIEBEAM_TOKEN_FILE")):
            found["token"] = FileToken.read(token_file)
        return cls(**{**found, **arguments})

    def __repr__(self) -> str:
        user = self._target.credentials.user
        return f"{type(self).__name__}({list(self._target.urls)!r}, user={user!r})"

    call = operation(Calls.call)
    job_list = operation(Calls.job_list)
    job_help = operation(Calls.job_help)
    job_desc = operation(Calls.job_desc)
    exec = operation(Calls.exec)
    start = operation(Calls.start)
    wait = operation(Calls.wait)
    finished = operation(Calls.finished)
    result = operation(Calls.result)
    info = operation(Calls.info)
    file = operation(Calls.file)
    cancel = operation(Calls.cancel)
    history = stream(Calls.history)
    job_history = stream(Calls.job_history)
    access_history = stream(Calls.access_history)
    history_export = stream(Calls.history_export)
    history_counts = operation(Calls.history_counts)
    upload = operation(Calls.upload)
    download = operation(Calls.download)
    event_cursor = operation(Calls.event_cursor)
    events = stream(Calls.events)
    login = operation(Calls.login)
    logout = operation(Calls.logout)
    verify = operation(Calls.verify)
    state = operation(Calls.state)
    user_init = operation(Calls.user_init)
    config_get = operation(Calls.config_get)
    config_watch = operation(Calls.config_watch)
    values = operation(Calls.values)
    follow_values = stream(Calls.follow_values)
    config_update = operation(Calls.config_update)
    wait_for_rollouts = operation(Calls.wait_for_rollouts)
    config_set = operation(Calls.config_set)
    config_merge = operation(Calls.config_merge)
    config_delete = operation(Calls.config_delete)
    config_change = operation(Calls.config_change)
    config_diff = operation(Calls.config_diff)
    config_log = operation(Calls.config_log)
    config_blame = operation(Calls.config_blame)
    config_rollback = operation(Calls.config_rollback)


class Client(_BaseClient):
    """A blocking cluster client. Safe to share between threads.

    A forked child may use it too, unless another thread was using TLS at the fork.
    """

    asynchronous = False

    _pools: Pools[Connection]

    def _open(self, tls: ssl.SSLContext) -> None:
        self._pools = Pools(Connection, verify=tls, uds=self._socket)

    @property
    def jobs(self) -> Jobs[JobResult]:
        """Jobs as methods."""
        return Jobs(self.exec, self.call)

    @contextlib.contextmanager
    def lock(
        self, name: str, *, holders: int = 1, ttl: int = 30, wait: float | None = None
    ) -> Iterator[Lock]:
        """Holds the lock with this name during a `with` block.

        It needs a permit with `lock` for `app/locks/NAME`. Nothing stops the block when the lock is
        lost, so call `check()` between its steps.

        Args:
            name: The lock's name, such as `report`.
            holders: How many may hold it at once.
            ttl: The seconds in which the lock of a dead holder passes on, 10 to 120.
            wait: The longest wait in seconds; `None`: no limit.

        Raises:
            Conflict: The wait has ended. The message names the holder.
            LockLost: The lock was lost before the block's end.
        """
        lease, is_done = Lease(self._calls.protocol, name, holders, ttl), threading.Event()

        def keep() -> None:
            # The client may be closed during a renewal.
            with contextlib.suppress(RuntimeError):
                while (pause_s := lease.pause_s()) is not None and not is_done.wait(pause_s):
                    self._drive(lease.renew())

        self._drive(lease.acquire(wait))
        try:
            threading.Thread(target=keep, name=f"lock {name}", daemon=True).start()
            yield (lock := Lock(lease))
            lock.check()
        finally:
            is_done.set()
            self._drive(lease.release())

    def close(self) -> None:
        """Closes the connections."""
        for pool in self._pools.close():
            pool.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _drive(self, steps: Steps[T]) -> T:
        with contextlib.closing(steps):
            step = advance(steps, None)
            while not isinstance(step, Done):
                step = advance(steps, self._perform(step))
        return step.value

    def _iterate(self, flow: Flow[T]) -> Iterator[T]:
        with contextlib.closing(flow):
            step = advance(flow, None)
            while not isinstance(step, Done):
                if isinstance(step, Emit):
                    yield step.value
                    step = advance(flow, None)
                else:
                    step = advance(flow, self._perform(step))

    def _perform(self, step: Send | Pause) -> object:
        if isinstance(step, Pause):
            time.sleep(step.seconds)
            return None
        return self._post(step, Watch(step.watch(), self._ask) if step.watch else None, LOOK_UP_S)

    def _ask(self, question: Send) -> object:
        """Sends a watch's question. A slow nameserver must not hold up the request's answer."""
        return self._post(question, None, question.connect_s)

    def _post(self, step: Send, watch: Watch | None, look_up_s: float) -> object:
        steps = self._addresses.post(step)
        attempt = advance(steps, None)
        while not isinstance(attempt, Done):
            if isinstance(attempt, LookUp):
                attempt = advance(steps, look_up(attempt.host, look_up_s))
            else:
                attempt = advance(steps, self._attempt(attempt, watch))
        return attempt.value

    def _attempt(self, step: Post, watch: Watch | None) -> object:
        request = _request_arguments(step, self._socket)
        pool = self._pools.borrow(step.send, request["url"])
        pool.network.watch = watch
        try:
            with pool.stream(**request) as answer:
                download = step.send.transfer
                if not isinstance(download, Download) or answer.status_code != 200:
                    return _reply(answer, answer.read())
                download.begin(answer.headers)
                for piece in answer.iter_bytes():
                    download.write(piece)
        except httpx.TransportError as error:
            return _send_failure(error)
        except NodeLeft as left:
            return left.failure
        finally:
            pool.network.watch = None
            for expired in self._pools.give_back(pool):
                expired.close()
        return _reply(answer)


class AsyncClient(_BaseClient):
    """An asyncio cluster client. Use it from one event loop only."""

    asynchronous = True

    _pools: Pools[httpx.AsyncClient]

    def _open(self, tls: ssl.SSLContext) -> None:
        def pool(arguments: dict[str, Any]) -> httpx.AsyncClient:
            transport = httpx.AsyncHTTPTransport(**arguments)
            return httpx.AsyncClient(transport=transport, trust_env=False)

        self._pools = Pools(pool, verify=tls, uds=self._socket)

    @property
    def jobs(self) -> Jobs[Coroutine[Any, Any, JobResult]]:
        """Jobs as methods."""
        return Jobs(self.exec)

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holders: int = 1, ttl: int = 30, wait: float | None = None
    ) -> AsyncIterator[Lock]:
        """As `Client.lock`, for `async with`. A task renews the lock, so do not block the loop."""
        lease = Lease(self._calls.protocol, name, holders, ttl)

        async def keep() -> None:
            while (pause_s := lease.pause_s()) is not None:
                await asyncio.sleep(pause_s)
                await self._drive(lease.renew())

        await self._drive(lease.acquire(wait))
        renewals = asyncio.ensure_future(keep())
        try:
            yield (lock := Lock(lease))
            lock.check()
        finally:
            renewals.cancel()
            await self._drive(lease.release())

    async def aclose(self) -> None:
        """Closes the connections."""
        for pool in self._pools.close():
            await pool.aclose()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.aclose()

    async def _drive(self, steps: Steps[T]) -> T:
        with contextlib.closing(steps):
            step = advance(steps, None)
            while not isinstance(step, Done):
                step = advance(steps, await self._perform(step))
        return step.value

    async def _iterate(self, flow: Flow[T]) -> AsyncIterator[T]:
        with contextlib.closing(flow):
            step = advance(flow, None)
            while not isinstance(step, Done):
                if isinstance(step, Emit):
                    yield step.value
                    step = advance(flow, None)
                else:
                    step = advance(flow, await self._perform(step))

    async def _perform(self, step: Send | Pause) -> object:
        if isinstance(step, Pause):
            await asyncio.sleep(step.seconds)
            return None
        if step.watch is None:
            return await self._post(step)
        tasks = [asyncio.ensure_future(self._post(step))]
        try:
            done, _ = await asyncio.wait(tasks, timeout=SILENCE_S)
            if not done:
                tasks.append(asyncio.ensure_future(self._drive(step.watch())))
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return next(task for task in tasks if task.done()).result()
        finally:
            for task in tasks:
                task.cancel()

    async def _post(self, step: Send) -> object:
        steps = self._addresses.post(step)
        attempt = advance(steps, None)
        while not isinstance(attempt, Done):
            attempt = advance(steps, await self._attempt(attempt))
        return attempt.value

    async def _attempt(self, step: LookUp | Post) -> object:
        if isinstance(step, LookUp):
            return await asyncio.to_thread(look_up, step.host)
        transfer = step.send.transfer
        request = _request_arguments(step, self._socket)
        if isinstance(transfer, Upload):
            request["content"] = _in_thread(request["content"])
        pool = self._pools.borrow(step.send, request["url"])
        try:
            async with pool.stream(**request) as answer:
                if not isinstance(transfer, Download) or answer.status_code != 200:
                    return _reply(answer, await answer.aread())
                transfer.begin(answer.headers)
                async for piece in answer.aiter_bytes(PIECE_BYTES):
                    await asyncio.to_thread(transfer.write, piece)
        except (httpx.TransportError, ssl.SSLError) as error:
            # With TLS 1.3 a member refuses a client's certificate after the handshake.
            return _send_failure(error)
        finally:
            for expired in self._pools.give_back(pool):
                await expired.aclose()
        return _reply(answer)


async def _in_thread(pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
    while piece := await asyncio.to_thread(next, pieces, b""):
        yield piece


def _request_arguments(post: Post, socket: str | None) -> dict[str, Any]:
    send = post.send
    timeout = httpx.Timeout(send.answer_s, connect=send.connect_s, pool=send.connect_s)
    url = httpx.URL(send.url)
    request: dict[str, Any] = {"url": url, "headers": send.headers, "timeout": timeout}
    if isinstance(send.transfer, Upload):
        request.update(method="PUT", content=send.transfer.pieces())
    elif send.transfer or not send.body:
        request.update(method="GET")
    else:
        request.update(method="POST", content=send.body)
    if post.ip is not None:
        request["url"] = url.copy_with(host=post.ip)
        request["headers"] = {**send.headers, "host": url.netloc.decode("ascii")}
        request["extensions"] = {"sni_hostname": url.host}
    if socket:
        request["url"] = httpx.URL(_LOCAL + (send.transfer.path if send.transfer else "/"))
    return request


def _reply(answer: httpx.Response, body: bytes = b"") -> Reply | SendFailure:
    if answer.status_code in (502, 504):
        # Nodes never answer a call or a transfer so. The request may have reached a node before
        # the proxy lost it.
        return SendFailure(f"a proxy answers with HTTP status {answer.status_code}", sent=True)
    headers = {name.lower(): value for name, value in answer.headers.items()}
    return Reply(answer.status_code, headers, body)


def _send_failure(error: httpx.TransportError | ssl.SSLError) -> SendFailure:
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return SendFailure(f"certificate: {cause.verify_message}", sent=False, certificate=True)
        # In TLS 1.3, a node refuses a client certificate only after the request was written.
        alert = getattr(cause, "reason", None) if isinstance(cause, ssl.SSLError) else None
        if alert and alert.partition("_ALERT_")[2] in _CERTIFICATE_ALERTS:
            why = f"the node refuses the client certificate ({alert}), so this request did not run"
            return SendFailure(why, sent=False, certificate=True)
        cause = cause.__cause__ or cause.__context__
    reason = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
    sent = not isinstance(error, _UNSENT_ERRORS)
    return SendFailure(reason, sent, broken=sent and not isinstance(error, httpx.TimeoutException))
