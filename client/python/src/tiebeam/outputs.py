"""The outputs of the most used jobs. A later version of the daemon may add keys."""

from __future__ import annotations

from typing import Any, TypedDict


class Node(TypedDict):
    """An entry of `node_list`."""

    id: int
    name: str
    address: str
    role: str
    affinity: int
    labels: dict[str, str]
    added: str


class User(TypedDict):
    """The output of `user_info`, and an entry of `user_list`."""

    id: int
    name: str
    group: str
    additional_groups: list[str]
    authorized_keys: list[str]
    login_enabled: bool
    has_password: bool


class Token(TypedDict):
    """An entry of `token_list`."""

    id: str
    name: str
    user: str
    issuer: str
    expires: str | None
    last_used: str | None


class NewToken(Token):
    """The output of `token_create`."""

    token: str


class File(TypedDict):
    """An entry of `file_list`."""

    path: str
    bytes: int
    sha256: str
    job: str


class Schedule(TypedDict):
    """An entry of `schedule_list`."""

    name: str
    cron: str
    zone: str
    job: str
    params: dict[str, Any]
    user: str
    paused: bool
    next: str | None
    last: dict[str, Any] | None


Report = TypedDict(
    "Report",
    {"answers": list[str], "rows": list[dict[str, Any]], "left_out": int, "from": str, "to": str},
)
"""The output of `what_happened`."""
