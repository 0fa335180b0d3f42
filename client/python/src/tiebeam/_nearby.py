"""Finds the cluster for a client without arguments, in the same way as the command line."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ._target import FileToken, arguments_from_environment, member_url

SOCKET = "/var/lib/tiebeam/tiebeam.sock"
_LOGIN_VARIABLES = ("TIEBEAM_TOKEN_FILE", "TIEBEAM_USER", "TIEBEAM_PASSWORD_FILE")


def find_cluster(environ: Mapping[str, str]) -> tuple[dict[str, Any], str | None]:
    """Returns the constructor's arguments, and the socket path if the local socket is used.

    Raises:
        ValueError: Nothing names a cluster, or a login is given without a URL.
    """
    if environ.get("TIEBEAM_TOKEN_COMMAND") and not environ.get("TIEBEAM_TOKEN_FILE"):
        raise ValueError("only the command line runs TIEBEAM_TOKEN_COMMAND: set TIEBEAM_TOKEN_FILE")
    if environ.get("TIEBEAM_URL") or environ.get("TIEBEAM_DEV"):
        return _from_variables(environ), None
    cluster, named = environ.get("TIEBEAM_CLUSTER"), environ.get("TIEBEAM_SOCKET")
    # The stored login may be that of production, and the socket that of a trial copy.
    saved = {} if named and Path(named).exists() and not cluster else _saved_login(environ)
    if saved.get("url"):
        return _arguments(_with_overrides(saved, environ)), None
    if cluster:
        raise ValueError(f"there is no login for the cluster {cluster}")
    socket = named or SOCKET
    if not Path(socket).exists():
        raise ValueError("no cluster is named: give `urls`, set TIEBEAM_URL, or run tiebeam login")
    if ignored := [name for name in _LOGIN_VARIABLES if environ.get(name)]:
        raise ValueError(
            f"{' and '.join(ignored)} needs TIEBEAM_URL and TIEBEAM_CA. To act as your system user "
            "on the socket, unset it"
        )
    return {"urls": "https://localhost", "learn": False}, socket


def _saved_login(environ: Mapping[str, str]) -> dict[str, list[str]]:
    """Reads the settings saved by `tiebeam login`."""
    home = Path(environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "tiebeam"
    cluster = environ.get("TIEBEAM_CLUSTER")
    file = (home / "clusters" / cluster if cluster else home) / "client.yaml"
    return _parse_yaml(file.read_text(encoding="utf-8-sig")) if file.exists() else {}


def _from_variables(environ: Mapping[str, str]) -> dict[str, Any]:
    """Arguments from the variables, plus the saved login if it is for the same cluster."""
    found = arguments_from_environment(environ)
    found["urls"] += environ.get("TIEBEAM_MEMBERS", "").replace(",", " ").split()
    if token_file := environ.get("TIEBEAM_TOKEN_FILE"):
        found.pop("password_file", None)
        found["token"] = FileToken.read(token_file)
    try:
        login = _arguments(_with_overrides(_saved_login(environ), environ))
    except (KeyError, OSError, RuntimeError, ValueError):
        # No saved login, or no readable home directory. The variables may be enough.
        return found
    is_known = set(map(member_url, login["urls"])) & set(map(member_url, found["urls"]))
    return {**login, **found} if is_known and not environ.get("TIEBEAM_DEV") else found


def _is_other_ca(named: list[str], saved: list[str]) -> bool:
    files = [Path(name) for name in named + saved]
    return len({file.read_bytes() if file.exists() else file for file in files}) > 1


def _with_overrides(
    saved: dict[str, list[str]], environ: Mapping[str, str]
) -> dict[str, list[str]]:
    """Overrides the saved login with variables. Drops its secrets if the user or CA differs."""
    secrets = {"password_file", "token_file"}
    names = {key: f"TIEBEAM_{key.upper()}" for key in ("ca", "user", *secrets)}
    overrides = {key: [environ[name]] for key, name in names.items() if environ.get(name)}
    is_other_user = overrides.get("user", saved.get("user")) != saved.get("user")
    if (
        overrides.keys() & secrets
        or is_other_user
        or _is_other_ca(overrides.get("ca", []), saved.get("ca", []))
    ):
        saved = {key: saved[key] for key in ("url", "members", "ca", "user") if key in saved}
    return {**saved, **overrides}


def _arguments(saved: Mapping[str, list[str]]) -> dict[str, Any]:
    scalars = {key: values[0] for key, values in saved.items() if values}
    found: dict[str, Any] = {key: scalars[key] for key in ("ca", "user") if key in scalars}
    hosts = saved["url"] + saved.get("members", [])
    found["urls"] = [host if "://" in host else f"https://{host}" for host in hosts]
    if "token_file" in scalars and Path(scalars["token_file"]).exists():
        found["token"] = FileToken.read(scalars["token_file"])
    elif "password_file" in scalars:
        found["password_file"] = scalars["password_file"]
    if "cert" in scalars and "key" in scalars:
        found["cert"] = (scalars["cert"], scalars["key"])
    return found


def _parse_yaml(text: str) -> dict[str, list[str]]:
    """Parses the YAML subset that `tiebeam login` writes: strings and lists of strings."""
    saved: dict[str, list[str]] = {}
    values: list[str] = []
    for line in map(str.strip, text.splitlines()):
        if not line or line.startswith(("#", "---")):
            continue
        match = re.fullmatch(r"(?:(\w+):|-)\s*(.*)", line)
        if match is None:
            raise ValueError("client.yaml is not as tiebeam login writes it; give `urls`")
        key, rest = match.groups()
        if key:
            values = saved[key] = []
        items = rest.strip("[]").split(",") if rest.startswith("[") else [rest]
        values.extend(_scalar(item.strip()) for item in items if item.strip())
    return saved


def _scalar(text: str) -> str:
    if text.startswith('"'):
        return str(json.JSONDecoder().raw_decode(text)[0])
    if text.startswith("'"):
        return text[1 : text.rindex("'")].replace("''", "'")
    return text.split(" #")[0].rstrip()
