"""A file with the last values, for a start while the cluster is off. `config env` reads it too."""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import re
import stat
import time
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

_HEADER = "tiebeam values cache 1\n"
_log = logging.getLogger("tiebeam")

Layers = dict[str, tuple[Any, Any]]
"""Each path's value with the hashes of its secrets, and as it was read."""


def _open(file: Path) -> tuple[str, bool]:
    """The text after the header, and whether no other user can have written it."""
    foreign = OSError("it is not a cache of values, so delete it or name another file")
    handle = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        facts = os.fstat(handle)
        if not stat.S_ISREG(facts.st_mode):
            raise foreign
        with open(handle, encoding="utf-8", errors="replace", closefd=False) as opened:
            text = opened.read()
    finally:
        os.close(handle)
    if not text:
        raise FileNotFoundError("it is empty")
    if not text.startswith(_HEADER):
        raise foreign
    return text[len(_HEADER) :], facts.st_uid == os.geteuid() and not facts.st_mode & 0o022


def load(file: Path, paths: Sequence[str]) -> tuple[Layers, str]:
    """Also describes how old the values are. Raises `OSError` if the cache is of no use."""
    text, is_private = _open(file)
    if not is_private:
        raise OSError("another user can write it")
    # A cache that a refusal cannot empty would outlive its token.
    if not os.access(file, os.W_OK):
        raise OSError("it cannot be written")
    try:
        stored = json.loads(text)
        if absent := [path for path in paths if not stored["paths"].get(path)]:
            raise OSError(f"it lacks {absent[0]}")
        layers = {path: (stored["paths"][path][0], stored["paths"][path][1]) for path in paths}
        age_s = max(0, int(time.time()) - stored["time_s"])
        return layers, f"revision {stored['origin']['revision']}, read {age_s} s ago"
    except (ValueError, LookupError, TypeError, AttributeError):
        raise OSError("it is damaged") from None


def _write(file: Path, text: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        _open(file)
    staged = Path(f"{file}.{uuid.uuid4().hex}")
    try:
        private = os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(private, "w", encoding="utf-8") as new:
            new.write(text)
            new.flush()
            os.fsync(new.fileno())
        staged.replace(file)
    finally:
        staged.unlink(missing_ok=True)


def store(file: Path, answer: Mapping[str, Any], layers: Layers) -> None:
    """A full disk must not stop a program that has its values, so a failure is only a warning."""
    keys = ("incarnation", "restored", "revision", "released", "retried")
    origin = {key: answer.get(key) for key in keys}
    digest = hashlib.sha256(json.dumps(answer["cluster"]).encode()).digest()
    origin["cluster"] = int.from_bytes(digest[:8], "big")
    stored = {"origin": origin, "time_s": int(time.time()), "paths": layers}
    try:
        _write(file, f"{_HEADER}{json.dumps(stored)}\n")
    except OSError as error:
        _log.warning("cannot write the cache %s: %s", file, error)


def discard(file: Path) -> None:
    """Also deletes what a process that was killed in `store` has left."""
    with contextlib.suppress(OSError):
        for other in file.parent.iterdir():
            if re.fullmatch(rf"{re.escape(file.name)}\.[0-9a-f]{{32}}", other.name):
                other.unlink()
    try:
        _open(file)
    except OSError:
        return
    try:
        file.unlink()
    except OSError:
        try:
            file.write_text("")
        except OSError as error:
            _log.warning("cannot delete the cache %s: %s", file, error)
