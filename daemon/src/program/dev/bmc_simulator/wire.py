"""The subset of HTTP and TLS that a BMC needs."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from email.parser import BytesParser
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

Json = dict[str, Any]

CONNECTION_ERRORS = (OSError, EOFError)


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str]
    body: Json
    query: str


@dataclass
class Response:
    status: int
    body: Json | None = None
    headers: dict[str, Any] = field(default_factory=dict)

    def __bytes__(self) -> bytes:
        body = b"" if self.body is None else json.dumps(self.body).encode()
        headers = {"Content-Type": "application/json", "Content-Length": len(body)} | self.headers
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"HTTP/1.1 {self.status} -\r\n{lines}\r\n".encode() + body


def error_response(status: int, message: str, **headers: str) -> Response:
    error = {"message": "See ExtendedInfo.", "@Message.ExtendedInfo": [{"Message": message}]}
    return Response(status, {"error": error}, headers)


async def _read_head(reader: asyncio.StreamReader) -> tuple[list[str], dict[str, str]]:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    pairs = (line.split(":", 1) for line in lines)
    return first.split(), {name.lower(): value.strip() for name, value in pairs}


async def read_request(reader: asyncio.StreamReader) -> Request:
    (method, path, _), headers = await _read_head(reader)
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    fields = _parse_body(headers.get("content-type", "application/json"), body)
    url = urlsplit(path)
    return Request(method, url.path.rstrip("/"), headers, fields, unquote(url.query))


def _parse_body(content_type: str, body: bytes) -> Json:
    """An upload has its bytes as `UpdateFile` beside the parameters."""
    if content_type == "application/json":
        return dict(json.loads(body or "{}"))
    if content_type == "application/octet-stream":
        return {"UpdateFile": body}
    form: Any = BytesParser().parsebytes(f"Content-Type: {content_type}\r\n\r\n".encode() + body)
    assert form.is_multipart() and not form.defects, form.defects
    parts = {one.get_param("name", header="content-disposition"): one for one in form.get_payload()}
    file = parts["UpdateFile"]
    upload = {"UpdateFile": file.get_payload(decode=True), "filename": file.get_filename()}
    return dict(json.loads(parts["UpdateParameters"].get_payload())) | upload


async def fetch(
    url: str, after_head: Callable[[], Awaitable[None]], only_first: int | None = None
) -> tuple[int, bytes]:
    """Returns the status and body of a GET, for the whole file or its first bytes."""
    target = urlsplit(url)
    assert str(target.hostname).startswith("127."), f"{url} is not on this machine"
    reader, writer = await asyncio.open_connection(target.hostname, target.port)
    try:
        # With a large buffer, the kernel would receive a whole image while the BMC is paused.
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        part = f"Range: bytes=0-{only_first - 1}\r\n" if only_first else ""
        writer.write(f"GET {target.path} HTTP/1.1\r\nHost: {target.netloc}\r\n{part}\r\n".encode())
        (_, status, *_), headers = await _read_head(reader)
        await after_head()
        return int(status), await reader.readexactly(int(headers["content-length"]))
    finally:
        writer.close()


def server_tls(pem_file: Path) -> ssl.SSLContext:
    """The file holds a certificate and its key."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.num_tickets = 0
    tls.load_cert_chain(pem_file)
    return tls
