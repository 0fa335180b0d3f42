"""Calls without a client, so that nothing is sent again."""

import base64
import contextlib
import json
import os
import socket
import ssl
from urllib.parse import urlsplit

from lab.buckets import ADMIN
from lab.watchers import POLL_S


def request(method, *params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


@contextlib.contextmanager
def websocket_subscription(url, ca_file, event_filter):
    """Yields a function that reads notifications until one has an error, and returns its name."""
    tls, place = ssl.create_default_context(cafile=ca_file), urlsplit(url)
    plain = socket.create_connection((place.hostname, place.port), POLL_S)
    with tls.wrap_socket(plain, server_hostname=place.hostname) as line:
        answers = line.makefile("rb")

        def message():
            kind, size = answers.read(2)
            body = answers.read(int.from_bytes(answers.read(2)) if size == 126 else size)
            is_ping = kind == 0x89
            return message() if is_ping else json.loads(body)

        def error():
            while "error" not in (params := message()["params"]):
                pass
            return params["error"]["data"]["name"]

        head = [
            f"GET {place.path}/ws HTTP/1.1",
            f"Host: {place.netloc}",
            f"Authorization: Basic {base64.b64encode(':'.join(ADMIN).encode()).decode()}",
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            f"Sec-WebSocket-Key: {base64.b64encode(os.urandom(16)).decode()}",
        ]
        line.sendall("\r\n".join([*head, "", ""]).encode())
        assert b" 101 " in answers.readline()
        while answers.readline().strip():
            pass
        text = json.dumps(request("subscribe", event_filter)).encode()
        assert len(text) < 126
        # A mask of zeros leaves the text as it is.
        line.sendall(bytes([0x81, 0x80 | len(text), 0, 0, 0, 0]) + text)
        assert "result" in message()
        yield error
