"""Jobs as methods, with the names and types that the cluster declares."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any, Generic, TypeVar

from ._errors import TiebeamError

R = TypeVar("R")

_TYPES = {kind.__name__: kind for kind in (str, int, float, bool, list, dict)}


class Jobs(Generic[R]):
    """Jobs as methods: `client.jobs.node_list()` is `client.exec("node_list", {})`.

    Keywords are the job's parameters; use `exec` for options such as `reason`. On a blocking
    client, `dir` and `inspect.signature` ask the cluster, so shells complete jobs and parameters.
    """

    def __init__(
        self, execute: Callable[[str, Mapping[str, Any]], R], call: Callable[..., Any] | None = None
    ) -> None:
        self._execute = execute
        self._call = call

    def _ask(self, method: str, *arguments: str) -> Any:
        try:
            return self._call(method, arguments, idempotent=True) if self._call else None
        except TiebeamError:
            return None

    def __dir__(self) -> list[str]:
        return list(self._ask("job_list") or ())

    def __getattr__(self, name: str) -> Callable[..., R]:
        if name.startswith("_"):
            raise AttributeError(name)
        return _Job(name, self._execute, self._ask)


class _Job(Generic[R]):
    def __init__(
        self, name: str, execute: Callable[[str, Mapping[str, Any]], R], ask: Callable[..., Any]
    ) -> None:
        self.__name__ = self.__qualname__ = name
        self._execute = execute
        self._ask = ask

    def __call__(self, /, **params: Any) -> R:
        return self._execute(self.__name__, params)

    @property
    def __signature__(self) -> inspect.Signature | None:
        is_known, details = self._ask("job_desc", self.__name__) or (False, None)
        if not is_known or not details:
            return None
        make, parameters, others = inspect.Parameter, [], []
        for declared, default in ((details[1], make.empty), (details[2], None)):
            for name, about in declared.items():
                kind = _TYPES.get(about["type"], Any)
                try:
                    parameters.append(
                        make(name, make.KEYWORD_ONLY, default=default, annotation=kind)
                    )
                except ValueError:
                    # `from` and `as` are words of Python.
                    others = [make("others", make.VAR_KEYWORD)]
        return inspect.Signature(parameters + others)
