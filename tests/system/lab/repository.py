"""A site's web server for firmware, which also lists its files as an S3 bucket does."""

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from .cluster import own_address
from .neighbour import certificate

BUCKET = "firmware"
PAGE = 1000
ABOUT = "<LastModified>2026-03-01T00:00:00.000Z</LastModified><ETag>0</ETag><Size>1</Size>"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        place = urlsplit(self.path)
        path, query = unquote(place.path).lstrip("/"), dict(parse_qsl(place.query))
        self.server.reads.append(path)
        if region := self.server.region:
            # S3 names the region in a header, and sends no Location.
            error = b"<Error><Code>PermanentRedirect</Code></Error>"
            self._send(301, error, {"x-amz-bucket-region": region})
        elif query.get("list-type") == "2":
            self._send(200, self._page(query).encode())
        elif path in self.server.files:
            self._send(200, self.server.files[path])
        else:
            self._send(404, b"")

    def _page(self, query):
        keys = sorted(path.removeprefix(f"{BUCKET}/") for path in self.server.files)
        keys = [key for key in keys if key.startswith(query.get("prefix", ""))]
        start = int(query.get("continuation-token", "at+0=").strip("at+="))
        end = start + PAGE
        text = "".join(f"<Contents><Key>{key}</Key>{ABOUT}</Contents>" for key in keys[start:end])
        text += (
            f"<MaxKeys>{PAGE}</MaxKeys><IsTruncated>{str(end < len(keys)).lower()}</IsTruncated>"
        )
        if end < len(keys):
            text += f"<NextContinuationToken>at+{end}=</NextContinuationToken>"
        namespace = "http://s3.amazonaws.com/doc/2006-03-01/"
        return f'<ListBucketResult xmlns="{namespace}">{text}</ListBucketResult>'

    def _send(self, status, body, headers=None):
        self.send_response(status)
        for name, value in ({"Content-Length": len(body)} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Repository(ThreadingHTTPServer):
    """Serves `files`, contents by path, and checks no signature.

    With a folder for its certificates it speaks HTTPS. With a `region` it answers only 301.
    """

    def __init__(self, folder=None):
        host = own_address()
        super().__init__((host, 0), _Handler)
        self.address = f"{host}:{self.server_address[1]}"
        self.url = f"{'https' if folder else 'http'}://{self.address}"
        self.clear()
        if folder:
            certificate(folder, host)
            self.authority = folder / "authority.pem"
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
            self.socket = tls.wrap_socket(self.socket, server_side=True)

    def clear(self):
        self.files, self.reads, self.region = {}, [], None

    def server_bind(self):
        # The inherited one asks DNS for the address's name.
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
