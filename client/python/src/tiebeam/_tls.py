"""A TLS context that reads its files again when one has changed, as in a rotation of the CA."""

from __future__ import annotations

import contextlib
import ssl
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any


def _stamp(path: str) -> tuple[int, int, int] | None:
    """Only a regular file has one, because a pipe cannot be read twice."""
    facts = Path(path).stat()
    return (facts.st_ino, facts.st_size, facts.st_mtime_ns) if stat.S_ISREG(facts.st_mode) else None


class ReloadingContext(ssl.SSLContext):
    """Hands each new connection to a context of the present files. A context cannot forget a CA."""

    def watch(self, paths: list[str], load: Callable[[], ssl.SSLContext]) -> None:
        """Loads the files for the first time, and raises what `load` raises."""
        self._paths = paths
        self._load = load
        self._loaded = [_stamp(path) for path in paths], load()

    def _current(self) -> ssl.SSLContext:
        # While a file is missing or half written, the last good context stays.
        with contextlib.suppress(OSError):
            stamps = [_stamp(path) for path in self._paths]
            if stamps != self._loaded[0] and all(stamps + self._loaded[0]):
                self._loaded = stamps, self._load()
        return self._loaded[1]

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        """Begins a connection of the blocking client."""
        return self._current().wrap_socket(*args, **kwargs)

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Begins a connection of the asyncio client."""
        return self._current().wrap_bio(*args, **kwargs)
