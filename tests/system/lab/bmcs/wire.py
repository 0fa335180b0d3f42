"""As much HTTP and TLS as a BMC needs."""

import asyncio
import datetime
import json
import socket
import ssl
from dataclasses import dataclass, field
from email.parser import BytesParser
from urllib.parse import unquote, urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

BROKEN = (OSError, EOFError)


@dataclass
class Request:
    method: str
    path: str
    headers: dict
    body: dict
    query: str


@dataclass
class Answer:
    status: int
    body: dict | None = None
    headers: dict = field(default_factory=dict)

    def __bytes__(self):
        body = b"" if self.body is None else json.dumps(self.body).encode()
        headers = {"Content-Type": "application/json", "Content-Length": len(body)} | self.headers
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"HTTP/1.1 {self.status} -\r\n{lines}\r\n".encode() + body


def refusal(status, words, **headers):
    error = {"message": "See ExtendedInfo.", "@Message.ExtendedInfo": [{"Message": words}]}
    return Answer(status, {"error": error}, headers)


async def _head(reader):
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    pairs = (line.split(":", 1) for line in lines)
    return first.split(), {name.lower(): value.strip() for name, value in pairs}


async def read_request(reader):
    (method, path, _), headers = await _head(reader)
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    fields = _fields(headers.get("content-type", "application/json"), body)
    place = urlsplit(path)
    return Request(method, place.path.rstrip("/"), headers, fields, unquote(place.query))


def _fields(kind, body):
    """The JSON of a request. An upload has its bytes as `UpdateFile` beside the parameters."""
    if kind == "application/json":
        return json.loads(body or "{}")
    if kind == "application/octet-stream":
        return {"UpdateFile": body}
    form = BytesParser().parsebytes(f"Content-Type: {kind}\r\n\r\n".encode() + body)
    assert form.is_multipart() and not form.defects, form.defects
    parts = {one.get_param("name", header="content-disposition"): one for one in form.get_payload()}
    file = parts["UpdateFile"]
    named = {"UpdateFile": file.get_payload(decode=True), "filename": file.get_filename()}
    return json.loads(parts["UpdateParameters"].get_payload()) | named


async def fetch(url, after_head, only_first=None):
    """The status and the body of a GET, of the whole file or of so many bytes."""
    place = urlsplit(url)
    assert place.hostname.startswith("127."), f"{url} is not on this machine"
    reader, writer = await asyncio.open_connection(place.hostname, place.port)
    try:
        # Otherwise the kernel takes a whole image while the BMC stands still.
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        part = f"Range: bytes=0-{only_first - 1}\r\n" if only_first else ""
        writer.write(f"GET {place.path} HTTP/1.1\r\nHost: {place.netloc}\r\n{part}\r\n".encode())
        (_, status, *_), headers = await _head(reader)
        await after_head()
        return int(status), await reader.readexactly(int(headers["content-length"]))
    finally:
        writer.close()


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def tls_for(key, folder):
    """A server's TLS with a new self-signed certificate for the key."""
    name = x509.Name.from_rfc4514_string("CN=bmc")
    serial = x509.random_serial_number()
    life = datetime.datetime(2020, 1, 1), datetime.datetime(2049, 1, 1)
    draft = x509.CertificateBuilder(name, name, key.public_key(), serial, *life)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    secret = key.private_bytes(pem, form, serialization.NoEncryption())
    file = folder / f"{serial}.pem"
    file.write_bytes(draft.sign(key, hashes.SHA256()).public_bytes(pem) + secret)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.num_tickets = 0
    tls.load_cert_chain(file)
    return tls
