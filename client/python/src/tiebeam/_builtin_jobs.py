"""The stub beside this file has the signatures. At run time, only the cluster checks a call."""

from typing import Generic, TypeVar

R = TypeVar("R")


class BuiltInJobs(Generic[R]):
    pass
