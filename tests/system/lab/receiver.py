"""The far end of a webhook."""

import json
import ssl
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .cluster import PATIENCE, own_address, wait_for
from .neighbour import certificate

# As with a chat, whoever knows the path may post.
PATH = "/hooks/path-of-the-hook?key=key-of-the-hook"


@dataclass
class Post:
    path: str
    headers: dict
    body: bytes
    status: int

    @property
    def message(self):
        return json.loads(self.body)


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return
        headers = {name.lower(): value for name, value in self.headers.items()}
        post = Post(self.path, headers, body, self.server.status)
        self.server.posts.append(post)
        self.server.answering.wait()
        self.send_response(post.status)
        self.send_header("Location", "/elsewhere")
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(self.server.body)))
        self.end_headers()
        self.wfile.write(self.server.body)

    def log_message(self, *_):
        pass


class Receiver(ThreadingHTTPServer):
    """Keeps all `posts`, and answers with `status`, `headers` and `body` while `answering` is set.

    With a folder for its certificates it speaks HTTPS.
    """

    def __init__(self, folder=None):
        host = own_address()
        super().__init__((host, 0), _Handler)
        self.host, self.posts, self.status = host, [], 200
        self.url = f"{'https' if folder else 'http'}://{host}:{self.server_address[1]}{PATH}"
        self.headers, self.body = {}, b""
        self.answering = threading.Event()
        self.answering.set()
        if folder:
            certificate(folder, host)
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
            self.socket = tls.wrap_socket(self.socket, server_side=True)

    def server_bind(self):
        # The inherited one asks DNS for the address's name.
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.answering.set()
        self.shutdown()
        self.server_close()

    def taken(self):
        """The messages that were accepted, repeated ones too."""
        return [post.message for post in self.posts if post.status < 300]

    def jobs(self):
        return [each["data"]["job"] for each in self.taken() if each["type"].startswith("job.")]

    def about(self, job_id, limit=PATIENCE):
        """Waits for the message about a job."""
        wait_for(f"a message about {job_id}", lambda: job_id in self.jobs(), limit)
        return next(each for each in self.taken() if each["data"].get("job") == job_id)
