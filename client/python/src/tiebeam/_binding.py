"""Exposes a call on both clients: blocking on `Client`, awaitable on `AsyncClient`.

`operation` and `stream` wrap a method of `Calls`. Attribute access on a client returns a real
function with the call's name, signature and docstring, which runs the call's steps with that
client's I/O. A type checker sees descriptors with an overload for each client.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar, overload

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec

    from ._calls import Calls
    from ._client import AsyncClient, Client
    from ._flow import Flow
    from ._protocol import Steps

    P = ParamSpec("P")
    T = TypeVar("T")

    class Operation(Generic[P, T]):
        """A call, as a type checker sees it."""

        @overload
        def __get__(self, client: Client, owner: Any = ...) -> Callable[P, T]: ...
        @overload
        def __get__(
            self, client: AsyncClient, owner: Any = ...
        ) -> Callable[P, Coroutine[Any, Any, T]]: ...
        def __get__(self, client: Any, owner: Any = None) -> Any: ...

    class Stream(Generic[P, T]):
        """An iteration, as a type checker sees it."""

        @overload
        def __get__(self, client: Client, owner: Any = ...) -> Callable[P, Iterator[T]]: ...
        @overload
        def __get__(
            self, client: AsyncClient, owner: Any = ...
        ) -> Callable[P, AsyncIterator[T]]: ...
        def __get__(self, client: Any, owner: Any = None) -> Any: ...

    def operation(call: Callable[Concatenate[Calls, P], Steps[T]]) -> Operation[P, T]:
        """Wraps a call as a client method."""

    def stream(call: Callable[Concatenate[Calls, P], Flow[T]]) -> Stream[P, T]:
        """Wraps a streaming call as a client method."""

else:

    class _DualMethod:
        """Descriptor for the blocking and the awaitable version of one call."""

        def __init__(self, blocking, awaitable):
            self._blocking, self._awaitable = blocking, awaitable
            self.__doc__ = blocking.__doc__

        def __get__(self, client, owner):
            method = self._awaitable if owner.asynchronous else self._blocking
            return method if client is None else method.__get__(client, owner)

    def operation(call):
        """Wraps a call as a client method."""

        @functools.wraps(call)
        def blocking(self, *args, **kwargs):
            return self._drive(call(self._calls, *args, **kwargs))

        @functools.wraps(call)
        async def awaitable(self, *args, **kwargs):
            return await self._drive(call(self._calls, *args, **kwargs))

        _set_return_type(blocking, call, "{}")
        _set_return_type(awaitable, call, "{}")
        return _DualMethod(blocking, awaitable)

    def stream(call):
        """Wraps a streaming call as a client method."""

        @functools.wraps(call)
        def blocking(self, *args, **kwargs):
            return self._iterate(call(self._calls, *args, **kwargs))

        @functools.wraps(call)
        def awaitable(self, *args, **kwargs):
            return self._iterate(call(self._calls, *args, **kwargs))

        _set_return_type(blocking, call, "Iterator[{}]")
        _set_return_type(awaitable, call, "AsyncIterator[{}]")
        return _DualMethod(blocking, awaitable)

    def _set_return_type(method, call, template):
        """Replaces the generator's return annotation with the type that the caller receives."""
        signature = inspect.signature(call)
        _, _, inner = signature.return_annotation.partition("[")
        annotation = template.format(inner[:-1])
        method.__signature__ = signature.replace(return_annotation=annotation)
        method.__annotations__ = {**call.__annotations__, "return": annotation}
