"""A Redfish service of one system, whose every response a test can replace."""

import base64
import contextlib
import datetime
import http.server
import json
import secrets
import socketserver
import ssl
import threading
from dataclasses import dataclass, field
from email.message import Message

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from .cluster import PATIENCE, own_address

USER = "operator"
PASSWORD = "a-secret-of-the-bmc"
ROOT = "/redfish/v1"
SYSTEMS = f"{ROOT}/Systems"
SYSTEM = f"{SYSTEMS}/A"
RESET = f"{SYSTEM}/Actions/ComputerSystem.Reset"


@dataclass
class Request:
    method: str
    path: str
    headers: Message
    body: dict


@dataclass
class Response:
    status: int
    body: dict = field(default_factory=dict)
    headers: dict = field(default_factory=dict)


def error(status, message, message_id="GeneralError"):
    detail = {"MessageId": f"Base.1.8.{message_id}", "Message": message}
    body = {"error": {"message": "See ExtendedInfo.", "@Message.ExtendedInfo": [detail]}}
    return Response(status, body)


def link(path):
    return {"@odata.id": path}


def system(path):
    action = {
        "target": f"{path}/Actions/ComputerSystem.Reset",
        "ResetType@Redfish.AllowableValues": ["On", "ForceOff", "ForceRestart", "GracefulShutdown"],
    }
    return link(path) | {
        "Manufacturer": "Initech",
        "Model": "T100",
        "SerialNumber": f"serial-{path[-1]}",
        "UUID": f"0a1b2c3d-0000-4000-8000-{ord(path[-1]):012}",
        "PowerState": "On",
        "Status": {"Health": "OK"},
        "Actions": {"#ComputerSystem.Reset": action},
    }


def _der(tag, content):
    size = len(content).to_bytes(2).lstrip(b"\0")
    prefix = bytes([0x80 + len(size)]) if len(content) > 127 else b""
    return bytes([tag]) + prefix + size + content


def _content(der):
    return der[2 + max(der[1] - 0x80, 0) :]


def _as_version_1(certificate, key):
    """Drops the version field and signs again. `cryptography` only builds version 3."""
    fields = _content(certificate.tbs_certificate_bytes).removeprefix(bytes.fromhex("a003020102"))
    unsigned = _der(0x30, fields)
    if isinstance(key, rsa.RSAPrivateKey):
        algorithm = "300d06092a864886f70d01010b0500"
        signature = key.sign(unsigned, padding.PKCS1v15(), hashes.SHA256())
    else:
        algorithm = "300a06082a8648ce3d040302"
        signature = key.sign(unsigned, ec.ECDSA(hashes.SHA256()))
    signed = unsigned + bytes.fromhex(algorithm) + _der(0x03, b"\0" + signature)
    certificate = x509.load_der_x509_certificate(_der(0x30, signed))
    assert certificate.version == x509.Version.v1
    return certificate


class Redfish:
    field = "bmc"
    credential = {"user": USER, "secret": PASSWORD}

    def __init__(self, folder, host, port):
        self.folder = folder
        self.host = host
        self.port = port
        self.access = {"address": f"{host}:{port}"}
        self.system = system(SYSTEM)
        self.tree = {
            ROOT: {"RedfishVersion": "1.6.0", "Systems": link(SYSTEMS)},
            SYSTEMS: {"Members": [link(SYSTEM)]},
            SYSTEM: self.system,
        }
        # Gets each request first. A `Response` that it returns replaces the usual one.
        self.intercept = lambda request: None
        # With a path, logins need a session from there, and HTTP Basic is not offered.
        self.sessions_path = None
        self.tokens = set()
        # So many of the next correct logins get a 401.
        self.spurious_denials = 0
        self.denials = 0
        self.requests = []
        # The reset types that were carried out.
        self.resets = []
        self.use_key(ec.generate_private_key(ec.SECP256R1()))

    @property
    def posts(self):
        return [request for request in self.requests if request.method == "POST"]

    def use_key(self, key, version_1=False, tls_version=ssl.TLSVersion.TLSv1_3):
        name = x509.Name.from_rfc4514_string("CN=bmc")
        validity = datetime.datetime(2020, 1, 1), datetime.datetime(2049, 1, 1)
        draft = x509.CertificateBuilder(name, name, key.public_key(), 1, *validity)
        certificate = draft.sign(key, hashes.SHA256())
        if version_1:
            certificate = _as_version_1(certificate, key)
        pem = serialization.Encoding.PEM
        plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        file = self.folder / f"{self.host}.pem"
        file.write_bytes(certificate.public_bytes(pem) + key.private_bytes(pem, *plain))
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.minimum_version = self.tls.maximum_version = tls_version
        self.tls.load_cert_chain(file)

    def respond(self, request):
        self.requests.append(request)
        if response := self.intercept(request):
            return response
        if (request.method, request.path) == ("POST", self.sessions_path):
            return self._open_session(request)
        if request.path != ROOT and not self._admits(request):
            return self._deny()
        if request.method == "DELETE":
            self.tokens.discard(request.path.rpartition("/")[2])
            return Response(200)
        if request.method == "GET" and (resource := self.tree.get(request.path)):
            etag = resource.get("@odata.etag")
            return Response(200, resource, {"ETag": etag} if etag else {})
        if (request.method, request.path) == ("POST", RESET):
            return self.reset(request)
        return error(404, "There is no such resource.")

    def reset(self, request):
        kind = request.body["ResetType"]
        if kind not in self.reset_types:
            return error(400, f"{kind} is not in the list.")
        self.resets.append(kind)
        self.system["PowerState"] = "On" if kind in ("On", "ForceRestart") else "Off"
        return Response(200)

    @property
    def reset_types(self):
        return self.system["Actions"]["#ComputerSystem.Reset"]["ResetType@Redfish.AllowableValues"]

    def _admits(self, request):
        if self.spurious_denials:
            self.spurious_denials -= 1
            return False
        if self.sessions_path:
            return request.headers["X-Auth-Token"] in self.tokens
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        return request.headers["Authorization"] == f"Basic {login}"

    def _deny(self):
        self.denials += 1
        response = error(401, "The login is not valid.")
        if not self.sessions_path:
            response.headers["WWW-Authenticate"] = 'Basic realm="Redfish"'
        return response

    def _open_session(self, request):
        if request.body != {"UserName": USER, "Password": PASSWORD}:
            return self._deny()
        token = secrets.token_hex(8)
        self.tokens.add(token)
        return Response(201, {}, {"X-Auth-Token": token, "Location": f"{request.path}/{token}"})


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        request = Request(self.command, self.path.removesuffix("/"), self.headers, body)
        response = self.server.bmc.respond(request)
        content = json.dumps(response.body).encode()
        self.send_response_only(response.status)
        usual = {"Content-Type": "application/json", "Content-Length": len(content)}
        for name, value in (usual | response.headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_DELETE = serve


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def finish_request(self, request, client_address):
        request.settimeout(PATIENCE)
        # Clients hang up on certificates that they do not take.
        with contextlib.suppress(OSError), self.bmc.tls.wrap_socket(request, True) as stream:
            _Handler(stream, client_address, self)


@contextlib.contextmanager
def open_redfish(folder):
    with _Server((own_address(), 0), _Handler) as server:
        server.bmc = Redfish(folder, *server.server_address)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server.bmc
        finally:
            server.shutdown()
