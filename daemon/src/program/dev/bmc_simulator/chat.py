"""A stand-in for a chat's incoming webhook. A POST adds a message, and a GET lists them."""

from __future__ import annotations

import json
from collections import deque
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

MESSAGES_MAX = 1000
BODY_BYTES_MAX = 1 << 20


class Chat(ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, host: str, port: int) -> None:
        super().__init__((host, port), _Handler)
        self.url = f"http://{host}:{port}/chat"
        self.messages: deque[str] = deque(maxlen=MESSAGES_MAX)


class _Handler(BaseHTTPRequestHandler):
    server: Chat

    def do_POST(self) -> None:
        body = self.rfile.read(min(int(self.headers.get("content-length", 0)), BODY_BYTES_MAX))
        try:
            text = str(json.loads(body)["text"])
        except (ValueError, KeyError, TypeError):
            text = body.decode(errors="replace")
        self.server.messages.append(text)
        self._respond("ok\n")

    def do_GET(self) -> None:
        self._respond("".join(f"{message}\n" for message in list(self.server.messages)))

    def _respond(self, text: str) -> None:
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass
