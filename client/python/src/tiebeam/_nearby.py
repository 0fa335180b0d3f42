"""The cluster of a client without arguments, found as the command line finds it."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ._target import arguments_from_environment, member_url

SOCKET = "/var/lib/tiebeam/tiebeam.sock"


def find(environ: Mapping[str, str]) -> tuple[dict[str, Any], str | None]:
    """The constructor's arguments, and the socket if the cluster is reached by that.

    Raises:
        ValueError: Neither variables, nor a login, nor a socket name a cluster.
    """
    if environ.get("TIEBEAM_URL") or environ.get("TIEBEAM_DEV"):
        return _named(environ), None
    cluster, kept = environ.get("TIEBEAM_CLUSTER"), _kept(environ)
    if kept.get("url"):
        return _arguments(_overridden(kept, environ)), None
    if cluster:
        raise ValueError(f"there is no login for the cluster {cluster}")
    socket = environ.get("TIEBEAM_SOCKET") or SOCKET
    if not Path(socket).exists():
        raise ValueError("no cluster is named: give `urls`, set TIEBEAM_URL, or run tiebeam login")
    return {"urls": "https://localhost", "learn": False}, socket


def _kept(environ: Mapping[str, str]) -> dict[str, list[str]]:
    """What `tiebeam login` has written."""
    home = Path(environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "tiebeam"
    cluster = environ.get("TIEBEAM_CLUSTER")
    file = (home / "clusters" / cluster if cluster else home) / "client.yaml"
    return _read(file.read_text(encoding="utf-8-sig")) if file.exists() else {}


def _named(environ: Mapping[str, str]) -> dict[str, Any]:
    """The cluster that the variables name. The kept login counts only if it is for that one."""
    found = arguments_from_environment(environ)
    found["urls"] += environ.get("TIEBEAM_MEMBERS", "").replace(",", " ").split()
    if token_file := environ.get("TIEBEAM_TOKEN_FILE"):
        found.pop("password_file", None)
        found["token"] = Path(token_file).read_text(encoding="utf-8")
    try:
        login = _arguments(_overridden(_kept(environ), environ))
    except (KeyError, OSError, RuntimeError, ValueError):
        # There is no login, or no home that can be read. The variables may be enough.
        return found
    is_known = set(map(member_url, login["urls"])) & set(map(member_url, found["urls"]))
    return {**login, **found} if is_known and not environ.get("TIEBEAM_DEV") else found


def _is_other_ca(named: list[str], kept: list[str]) -> bool:
    files = [Path(name) for name in named + kept]
    return len({file.read_bytes() if file.exists() else file for file in files}) > 1


def _overridden(kept: dict[str, list[str]], environ: Mapping[str, str]) -> dict[str, list[str]]:
    """Variables outweigh the kept login, whose secrets are never sent for another user or CA."""
    secrets = {"password_file", "token_file"}
    names = {key: f"TIEBEAM_{key.upper()}" for key in ("ca", "user", *secrets)}
    given = {key: [environ[name]] for key, name in names.items() if environ.get(name)}
    is_other = given.get("user", kept.get("user")) != kept.get("user")
    if given.keys() & secrets or is_other or _is_other_ca(given.get("ca", []), kept.get("ca", [])):
        kept = {key: kept[key] for key in ("url", "members", "ca", "user") if key in kept}
    return {**kept, **given}


def _arguments(kept: Mapping[str, list[str]]) -> dict[str, Any]:
    one = {key: values[0] for key, values in kept.items() if values}
    found: dict[str, Any] = {key: one[key] for key in ("ca", "user") if key in one}
    places = kept["url"] + kept.get("members", [])
    found["urls"] = [place if "://" in place else f"https://{place}" for place in places]
    if "token_file" in one and Path(one["token_file"]).exists():
        found["token"] = Path(one["token_file"]).read_text(encoding="utf-8")
    elif "password_file" in one:
        found["password_file"] = one["password_file"]
    if "cert" in one and "key" in one:
        found["cert"] = (one["cert"], one["key"])
    return found


def _read(text: str) -> dict[str, list[str]]:
    """The YAML that `tiebeam login` writes: keys with a text or a list of texts."""
    kept: dict[str, list[str]] = {}
    values: list[str] = []
    for line in map(str.strip, text.splitlines()):
        if not line or line.startswith(("#", "---")):
            continue
        match = re.fullmatch(r"(?:(\w+):|-)\s*(.*)", line)
        if match is None:
            raise ValueError("client.yaml is not as tiebeam login writes it; give `urls`")
        key, rest = match.groups()
        if key:
            values = kept[key] = []
        items = rest.strip("[]").split(",") if rest.startswith("[") else [rest]
        values.extend(_scalar(item.strip()) for item in items if item.strip())
    return kept


def _scalar(text: str) -> str:
    if text.startswith('"'):
        return str(json.JSONDecoder().raw_decode(text)[0])
    if text.startswith("'"):
        return text[1 : text.rindex("'")].replace("''", "'")
    return text.split(" #")[0].rstrip()
