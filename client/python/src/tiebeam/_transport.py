"""The blocking client's connections, which can leave a silent node without a second thread.

A thread cannot start while the interpreter shuts down, cannot use a socket of gevent, and makes a
fork unsafe. So the caller's own thread waits for its socket in slices, and performs the steps of
`Send.watch` between them. An answer that arrives during such a step waits for the end of that step.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

import httpcore
import httpx

from ._flow import Done, advance
from ._pools import IDLE_S
from ._protocol import SILENCE_S, Pause, Send, SendFailure, Step, Steps

T = TypeVar("T")

_SLICE_MIN_S = 0.001
_CONNECT_SLICE_MIN_S = 1.0
"""Each slice opens a new TCP connection, so it must be longer than any round trip."""
_RECEIVE_BYTES = 64 << 10


class NodeLeft(Exception):
    """The watch has ended before the request."""

    def __init__(self, failure: SendFailure) -> None:
        self.failure = failure


class Watch:
    """The steps of one request's `Send.watch`. `post` sends their questions."""

    def __init__(self, steps: Steps[SendFailure], post: Callable[[Send], object]) -> None:
        self._steps = steps
        self._post = post
        self._step: Step | Done[SendFailure] = Pause(SILENCE_S)
        self._due_at = time.monotonic() + SILENCE_S

    def slices(self, timeout: float, least_s: float) -> Iterator[float]:
        """Divides a wait into slices, and performs one step after each."""
        end = time.monotonic() + timeout
        while (now := time.monotonic()) < end:
            yield min(end - now, max(self._due_at - now, least_s))
            if isinstance(self._step, Pause):
                self._advance(None)
            if isinstance(self._step, Done):
                raise NodeLeft(self._step.value)
            if isinstance(self._step, Send):
                self._ask(self._step, end)

    def _ask(self, question: Send, end: float) -> None:
        if time.monotonic() + question.answer_s < end:
            self._advance(self._post(question))
        else:
            # The question could outlast the request's own timeout.
            self._due_at = end

    def _advance(self, outcome: object) -> None:
        self._step = advance(self._steps, outcome)
        pause_s = self._step.seconds if isinstance(self._step, Pause) else 0
        self._due_at = time.monotonic() + pause_s


class Connection(httpx.Client):
    """An httpx pool for one request at a time. Set `network.watch` before each."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        self.network = _Network()
        super().__init__(transport=_Transport(self.network, arguments), trust_env=False)


class _Transport(httpx.HTTPTransport):
    def __init__(self, network: _Network, arguments: dict[str, Any]) -> None:
        # httpx does not pass a network backend on to httpcore.
        self._pool = httpcore.ConnectionPool(
            ssl_context=arguments["verify"],
            uds=arguments["uds"],
            socket_options=arguments["socket_options"],
            keepalive_expiry=IDLE_S,
            network_backend=network,
        )


class _Network(httpcore.SyncBackend):
    watch: Watch | None = None

    def slices(self, timeout: float | None, least_s: float) -> Iterable[float | None]:
        if self.watch is None or timeout is None:
            return [timeout]
        return self.watch.slices(timeout, least_s)

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.NetworkStream:
        for seconds in self.slices(timeout, _CONNECT_SLICE_MIN_S):
            with contextlib.suppress(httpcore.ConnectTimeout):
                plain = super().connect_tcp(host, port, seconds, local_address, socket_options)
                return _TlsStream(plain, self)
        raise httpcore.ConnectTimeout("timed out")


class _TlsStream(httpcore.NetworkStream):
    """TLS in memory, because the handshake of `wrap_socket` cannot go on after a timeout."""

    _tls: ssl.SSLObject

    def __init__(self, plain: httpcore.NetworkStream, network: _Network) -> None:
        self._plain = plain
        self._socket: socket.socket = plain.get_extra_info("socket")
        self._network = network
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()

    def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore.NetworkStream:
        try:
            with _errors_as(httpcore.ConnectTimeout, httpcore.ConnectError):
                self._tls = ssl_context.wrap_bio(
                    self._incoming, self._outgoing, server_hostname=server_hostname
                )
                self._exchange(self._tls.do_handshake, timeout)
        except BaseException:
            self.close()
            raise
        return self

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        with _errors_as(httpcore.ReadTimeout, httpcore.ReadError):
            try:
                return self._exchange(lambda: self._tls.read(max_bytes), timeout)
            except ssl.SSLEOFError:
                # HTTP notices an answer that is cut short.
                return b""

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if buffer:
            with _errors_as(httpcore.WriteTimeout, httpcore.WriteError):
                self._exchange(lambda: self._tls.write(buffer), timeout)

    def close(self) -> None:
        self._plain.close()

    def get_extra_info(self, info: str) -> Any:
        return self._plain.get_extra_info(info)

    def _exchange(self, operation: Callable[[], T], timeout: float | None) -> T:
        """Repeats an operation of TLS until it has the bytes that it needs."""
        while True:
            try:
                result = operation()
                break
            except ssl.SSLWantReadError:
                self._flush(timeout)
            if received := self._wait(self._socket.recv, _RECEIVE_BYTES, timeout):
                self._incoming.write(received)
            else:
                self._incoming.write_eof()
        self._flush(timeout)
        return result

    def _flush(self, timeout: float | None) -> None:
        unsent = memoryview(self._outgoing.read())
        while unsent:
            unsent = unsent[self._wait(self._socket.send, unsent, timeout) :]

    def _wait(self, operation: Callable[[Any], T], argument: object, timeout: float | None) -> T:
        for seconds in self._network.slices(timeout, _SLICE_MIN_S):
            self._socket.settimeout(seconds)
            try:
                return operation(argument)
            except socket.timeout as error:
                # With a number, it is the kernel that has given up the connection.
                if error.errno:
                    raise
        raise socket.timeout("timed out")


@contextlib.contextmanager
def _errors_as(timeout: type[Exception], other: type[Exception]) -> Iterator[None]:
    try:
        yield
    except socket.timeout as error:
        raise timeout(error) from error
    except OSError as error:
        raise other(error) from error
