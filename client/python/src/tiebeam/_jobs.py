"""Jobs as methods, with the names and types that the cluster declares."""

from __future__ import annotations

import functools
import inspect
import keyword
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ._builtin_jobs import BuiltInJobs
from ._errors import TiebeamError

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ._calls import ExecOptions

R_co = TypeVar("R_co", covariant=True)

_TYPES = {kind.__name__: kind for kind in (str, int, float, bool, list, dict)}


class Jobs(BuiltInJobs[R_co]):
    """Jobs as methods: `client.jobs.node_list()` is `client.exec("node_list", {})`.

    Keywords are the job's parameters. Options come first: `client.jobs(reason="x").db_stop(…)`.
    A type checker knows the built-in jobs, and `client.jobs["disk_free"]` is any other.
    On a blocking client, `dir` and `inspect.signature` ask the cluster, so shells complete both.
    One trailing underscore is dropped, so `from_` and `as_` are the parameters `from` and `as`.
    """

    def __init__(
        self,
        execute: Callable[[str, Mapping[str, Any]], R_co],
        call: Callable[..., Any] | None = None,
    ) -> None:
        self._execute = execute
        self._call = call

    def _try_call(self, method: str, *arguments: str) -> Any:
        try:
            return self._call(method, arguments, idempotent=True) if self._call else None
        except TiebeamError:
            return None

    def __dir__(self) -> list[str]:
        return list(self._try_call("job_list") or ())

    def __call__(self, **options: Unpack[ExecOptions]) -> Jobs[R_co]:
        """The same jobs, with these options of `exec`."""
        execute: Callable[..., R_co] = self._execute
        return Jobs(functools.partial(execute, **options), self._call)

    def __getitem__(self, name: str) -> Callable[..., R_co]:
        return _JobMethod(name, self._execute, self._try_call)

    # Python would otherwise iterate by `__getitem__`, without an end.
    __iter__ = None

    # A type checker must refuse a misspelt job.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., R_co]:
            if name.startswith("_"):
                raise AttributeError(name)
            return self[name]


class _JobMethod(Generic[R_co]):
    def __init__(
        self,
        name: str,
        execute: Callable[[str, Mapping[str, Any]], R_co],
        try_call: Callable[..., Any],
    ) -> None:
        self.__name__ = self.__qualname__ = name
        self._execute = execute
        self._try_call = try_call

    def __call__(self, /, **params: Any) -> R_co:
        return self._execute(
            self.__name__, {name.removesuffix("_"): value for name, value in params.items()}
        )

    @property
    def __signature__(self) -> inspect.Signature | None:
        is_known, details = self._try_call("job_desc", self.__name__) or (False, None)
        if not is_known or not details:
            return None
        make = inspect.Parameter
        parameters = []
        for declared, default in ((details[1], make.empty), (details[2], None)):
            for name, spec in declared.items():
                kind = _TYPES.get(spec["type"], Any)
                spelling = f"{name}_" if keyword.iskeyword(name) else name
                parameters.append(
                    make(spelling, make.KEYWORD_ONLY, default=default, annotation=kind)
                )
        return inspect.Signature(parameters)
