"""Streaming calls, described as steps that a client turns into an iterator."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Callable, Generic, TypeVar, Union

from ._protocol import Step, Steps

S = TypeVar("S")
T = TypeVar("T")


@dataclass(frozen=True)
class Done(Generic[T]):
    """The return value of a finished step generator."""

    value: T


def advance(steps: Generator[S, object, T], outcome: object) -> S | Done[T]:
    """Sends `outcome` (None at first) to the generator. Returns the next step, or `Done`."""
    try:
        return steps.send(outcome)
    except StopIteration as end:
        return Done(end.value)


@dataclass(frozen=True)
class Emit(Generic[T]):
    """A value to yield to the caller."""

    value: T


FlowSteps = Generator[Union[Step, Emit[T]], object, None]
"""The steps of a streaming call, interleaved with emitted values."""


def no_cleanup() -> Steps[None]:
    """The default cleanup, for a flow that holds no resources in the cluster."""
    yield from ()


@dataclass(frozen=True)
class Flow(Generic[T]):
    """An iteration in progress."""

    steps: FlowSteps[T]
    closing: Callable[[], Steps[None]] = no_cleanup
    """Returns the steps that release the iteration's resources in the cluster. They run once,
    however the iteration ends, and their errors are ignored.
    """
