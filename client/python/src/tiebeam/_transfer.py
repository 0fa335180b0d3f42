"""The bodies of uploads and downloads. They pass in pieces, and so need little memory."""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
import shutil
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Union
from urllib.parse import quote

from . import _errors as errors
from ._target import PathText

PIECE_BYTES = 256 << 10


def _url_path(path: str) -> str:
    names = path.split("/")
    # An HTTP library would resolve the dots, and reach another file.
    if len(names) < 2 or {"", ".", ".."} & set(names):
        raise ValueError("a file's path is BUCKET/PATH, without empty names, `.` or `..`")
    return f"/files/{quote(path)}"


class Upload:
    """Reads a file from its present position, once for each attempt."""

    def __init__(self, path: str, file: IO[bytes], reason: str | None) -> None:
        if isinstance(file.read(0), str):
            raise TypeError("open the file in binary mode")
        self.path = _url_path(path) + (f"?reason={quote(reason)}" if reason else "")
        self.size = 0
        self._file = file
        self._start = file.tell() if file.seekable() else None

    def pieces(self) -> Iterator[bytes]:
        if self._start is not None:
            self._file.seek(self._start)
        elif self.size:
            raise errors.AnswerLost("the upload broke off, and a pipe cannot be read again")
        self.size = 0
        while piece := self._file.read(PIECE_BYTES):
            self.size += len(piece)
            yield piece


class Download:
    """Writes a file, and checks its SHA-256."""

    def __init__(self, path: str, file: IO[bytes]) -> None:
        self.path = _url_path(path)
        self.size = 0
        self._file = file
        self._hash = hashlib.sha256()
        self._etag = ""
        self._to_skip = 0

    def begin(self, headers: Mapping[str, str]) -> None:
        """A second attempt skips the bytes that the first has written."""
        if self.size and headers.get("etag") != self._etag:
            raise errors.TransferRefused("the file was replaced during the download", 412)
        self._etag = headers.get("etag", "")
        self._to_skip = self.size

    def write(self, piece: bytes) -> None:
        new = piece[self._to_skip :]
        self._to_skip -= len(piece) - len(new)
        rest = new
        while rest:
            rest = rest[self._file.write(rest) or len(rest) :]
        self._hash.update(new)
        self.size += len(new)

    def verify(self) -> int:
        if self._etag != f'"{self._hash.hexdigest()}"':
            raise errors.ProtocolError("the bytes do not match the file's SHA-256")
        return self.size


Transfer = Union[Upload, Download]


def open_source(
    source: PathText | bytes | IO[bytes],
) -> contextlib.AbstractContextManager[IO[bytes]]:
    if isinstance(source, (bytes, bytearray, memoryview)):
        return io.BytesIO(source)
    if isinstance(source, (str, os.PathLike)):
        return Path(source).open("rb")
    return contextlib.nullcontext(source)


@contextlib.contextmanager
def open_destination(to: PathText | IO[bytes]) -> Iterator[IO[bytes]]:
    """A regular file is replaced only by a whole download, and keeps its mode."""
    if not isinstance(to, (str, os.PathLike)):
        yield to
        return
    if Path(to).exists() and not Path(to).is_file():
        with Path(to).open("wb") as device:
            yield device
        return
    final = Path(to).resolve()
    draft = final.with_name(f".tiebeam-{uuid.uuid4().hex}")
    try:
        with draft.open("xb") as file:
            if final.exists():
                shutil.copymode(final, draft)
            yield file
        draft.replace(final)
    finally:
        draft.unlink(missing_ok=True)
