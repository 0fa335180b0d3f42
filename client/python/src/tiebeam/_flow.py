"""Streaming calls, described as steps that a client turns into an iterator."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Generic, TypeVar, Union

from ._protocol import Step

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


Flow = Generator[Union[Step, Emit[T]], object, None]
"""The steps of a streaming call, interleaved with emitted values."""
