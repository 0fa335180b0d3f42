"""Transfers that break off, against a node that fails as the test says."""

import asyncio
import hashlib
import io
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import tiebeam
from authority import accepting

CONTENT = bytes(range(251)) * 4000


class Handler(BaseHTTPRequestHandler):
    """Takes the next of the server's `faults` for each transfer."""

    def fault(self):
        is_due = self.path.startswith("/files/") and self.server.faults
        return self.server.faults.pop(0) if is_due else None

    def head(self, content):
        self.send_response(200)
        self.send_header("content-length", str(len(content)))
        self.send_header("etag", f'"{hashlib.sha256(content).hexdigest()}"')
        self.end_headers()

    def do_GET(self):
        fault = self.fault()
        self.head(CONTENT[::-1] if fault in ("damaged", "replaced") else CONTENT)
        if fault != "replaced":
            self.wfile.write(CONTENT[:600_001] if fault in ("cut", "stalled") else CONTENT)
        if fault == "stalled":
            self.server.stalled.set()
            self.server.ended.wait(60)

    def do_PUT(self):
        body = b""
        while size := int(self.rfile.readline() or b"0", 16):
            body += self.rfile.read(size + 2)[:-2]
        if self.rfile.readline() and not self.fault():
            self.server.stored.append(body)
            self.head(b"")

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["content-length"])))
        answer = json.dumps({"jsonrpc": "2.0", "id": call["id"], "result": []}).encode()
        self.head(answer)
        self.wfile.write(answer)


@pytest.fixture
def node(certificate):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = accepting(certificate).wrap_socket(server.socket, server_side=True)
        server.url = f"https://127.0.0.1:{server.server_port}"
        server.stored, server.stalled, server.ended = [], threading.Event(), threading.Event()
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.ended.set()
        server.shutdown()


@pytest.fixture
def client(connect, node, arguments):
    return connect(node.url, **arguments)


def test_a_download_goes_on_and_writes_no_byte_twice(client, node):
    node.faults = ["cut", "cut"]
    file = io.BytesIO()
    assert client.download("site/a", file) == len(CONTENT)
    assert file.getvalue() == CONTENT


@pytest.mark.parametrize(
    ("faults", "error"),
    [(["damaged"], tiebeam.ProtocolError), (["cut", "replaced"], tiebeam.TransferRefused)],
)
def test_a_failed_download_leaves_the_old_file(client, node, tmp_path, faults, error):
    node.faults = list(faults)
    (tmp_path / "file").write_bytes(b"old")
    with pytest.raises(error):
        client.download("site/a", tmp_path / "file")
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"old"]


def test_a_cancelled_download_leaves_nothing(node, arguments, tmp_path):
    async def cancel():
        async with tiebeam.AsyncClient(node.url, **arguments) as client:
            download = asyncio.ensure_future(client.download("site/a", tmp_path / "file"))
            assert await asyncio.to_thread(node.stalled.wait, 60)
            download.cancel()
            with pytest.raises(asyncio.CancelledError):
                await download

    node.faults = ["stalled"]
    asyncio.run(cancel())
    assert not list(tmp_path.iterdir())


def test_an_upload_is_repeated_from_where_it_began(client, node):
    node.faults = ["cut"]
    file = io.BytesIO(CONTENT)
    file.seek(3)
    assert client.upload(file, "site/a") == len(CONTENT) - 3
    assert node.stored == [CONTENT[3:]]


def test_the_rest_of_a_pipe_is_not_stored_as_the_file(client, node):
    class Pipe(io.BytesIO):
        def seekable(self):
            return False

    node.faults = ["cut"]
    with pytest.raises(tiebeam.AnswerLost):
        client.upload(Pipe(CONTENT), "site/a")
    assert node.stored == []
