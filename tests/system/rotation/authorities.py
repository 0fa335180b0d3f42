"""A model of the cluster's CAs, with which each step of `cert_rotate` is compared."""

import contextlib
import json
import socket
import ssl
import tempfile
from pathlib import Path
from typing import NamedTuple

import httpx
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from lab.cluster import PATIENCE, PORT, Node, lacking, need, wait_for
from lab.neighbour import printed_by

# The first bytes of WebSocket frames.
TEXT, PING = 0x81, 0x89
FORWARD = ["prepare", "switch", "finish"]
STEPS = {
    "single": {"prepare": "prepared"},
    "prepared": {"switch": "switched", "back": "single"},
    "switched": {"finish": "single", "back": "prepared"},
}


def certificates(pem):
    return x509.load_pem_x509_certificates(pem.encode())


def ca_files(node):
    files = {}
    for path in (node.data / "keys").iterdir():
        # A kill can leave a hidden, temporary file. That matters only if it has a key.
        if path.name.startswith("ca.crt") or "ca.key" in path.name:
            with contextlib.suppress(FileNotFoundError):
                files[path.name] = path.read_text()
    return files


def served_issuer(node):
    return certificates(ssl.get_server_certificate((node.host, PORT), timeout=PATIENCE))[0].issuer


def accept_client_certificates(cluster):
    cluster.output("general_settings", changes={"ssl": {"cert_verify": "optional"}})


def wrong_clock(**variables):
    """The variables that load libfaketime, and these."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    preload = {"LD_PRELOAD": library or lacking("faketime"), "FAKETIME_DONT_FAKE_MONOTONIC": 1}
    return preload | variables


def new_node(cluster):
    """A node that has not joined, and ends with the cluster."""
    cluster.nodes.append(Node(cluster.folder, cluster.nodes[-1].id + 1))
    return cluster.nodes[-1]


class Authority(NamedTuple):
    pem: str
    key: str

    @classmethod
    def of(cls, node, suffix=""):
        files = ca_files(node)
        found = cls(files[f"ca.crt{suffix}"], files[f"ca.key{suffix}"])
        key = serialization.load_pem_private_key(found.key.encode(), None)
        assert key.public_key() == found.certificate.public_key()
        return found

    @property
    def certificate(self):
        [only] = certificates(self.pem)
        return only

    @property
    def fingerprint(self):
        return self.certificate.fingerprint(hashes.SHA256()).hex()

    @property
    def secret_text(self):
        """A part of the key's PEM that lies within the private number."""
        return self.key.splitlines()[2][:24]

    def issue(self, parent, hosts=(), key=None):
        """The files of a certificate and its key: for `admin`, or for servers at `hosts`."""
        folder = Path(tempfile.mkdtemp(dir=parent))
        (folder / "ca.crt").write_text(self.pem)
        (folder / "ca.key").write_text(self.key)
        line = "req -x509 -nodes -subj /CN=admin"
        line += f" -key {key}" if key else " -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        line += " -keyout key -out crt -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
        line += f" -addext extendedKeyUsage={'serverAuth' if hosts else 'clientAuth'}"
        if hosts:
            line += " -addext subjectAltName=" + ",".join(f"IP:{host}" for host in hosts)
        printed_by(need("openssl"), *line.split(), cwd=folder)
        return folder / "crt", folder / "key"


class Visitor:
    """A WebSocket to the master. Other connections with a client certificate end at each step."""

    def __init__(self, node, pair, resuming=None):
        tls = resuming.line.context if resuming else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(node.data / "keys/ca.crt")
        tls.load_cert_chain(*pair)
        plain = socket.create_connection((node.host, PORT), PATIENCE)
        self.session = resuming and resuming.session
        self.line = tls.wrap_socket(plain, server_hostname=node.host, session=self.session)
        self.answers = self.line.makefile("rb")
        self.is_admitted = False
        head = f"GET /ws HTTP/1.1\r\nHost: {node.address}\r\n"
        head += "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            self.line.sendall(f"{head}Sec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
            self.is_admitted = b" 101 " in self.answers.readline()
            while self.answers.readline().strip():
                pass
            self.session = self.line.session

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.answers.close()
        self.line.close()

    def is_logged_in(self):
        if not self.is_admitted:
            return False
        call = b'{"jsonrpc": "2.0", "id": 1, "method": "user_state"}'
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            # A mask of zeros leaves the text as it is.
            self.line.sendall(bytes([TEXT, 0x80 | len(call), 0, 0, 0, 0]) + call)
            while head := self.answers.read(2):
                kind, size = head
                size = int.from_bytes(self.answers.read(2)) if size == 126 else size
                body = self.answers.read(size)
                if kind != PING:
                    return kind == TEXT and "result" in json.loads(body)
        return False


def logs_in(node, pair=None, token=None):
    """Whether this node accepts a client certificate or a token on a new connection."""
    tls = ssl.create_default_context(cafile=node.data / "keys/ca.crt")
    if pair:
        tls.load_cert_chain(*pair)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    with httpx.Client(verify=tls, trust_env=False, timeout=PATIENCE) as http:
        try:
            status = http.get(f"{node.url}/metrics", headers=headers).status_code
        except (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError):
            # TLS 1.3 refuses a client's certificate after the client's handshake has ended.
            return False
    assert status in (200, 401, 403), status
    return status != 401


class Rotation:
    """Begins in the state `single`. `trusted` has the old CA first, and `seen` has all CAs."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.state = "single"
        # A new voter is ready a moment before it has fetched the key.
        for node in filter(lambda node: node.running, map(cluster.node, cluster.voters())):
            wait_for(f"{node.name} has the CA's key", lambda node=node: "ca.key" in ca_files(node))
        self.trusted = [Authority.of(cluster.master())]
        self.seen = list(self.trusted)

    @property
    def signer(self):
        return self.trusted[self.state == "switched"]

    @property
    def pem(self):
        return "".join(each.pem for each in self.trusted)

    def take(self, *steps, off=()):
        """Every node but those that are `off` must be done at the moment at which a step ends."""
        for step in steps:
            result = self.cluster.exec("cert_rotate", step=step)
            self.note(step, result)
            assert result.output["pending"] == [node.id for node in off]
            for node in self.cluster.nodes:
                if node.running and node not in off:
                    assert not self.faults(node), f"{node.name} after {step}: {self.faults(node)}"
            self.check_info()
        return result

    def note(self, step, result):
        output = result.check().output
        self.state = STEPS[self.state][step]
        if step == "prepare":
            new = Authority.of(self.cluster.master(), ".next")
            assert all(new.certificate.subject != old.certificate.subject for old in self.seen)
            assert all(new.key != old.key for old in self.seen)
            self.seen.append(new)
            self.trusted = [*self.trusted, new]
        elif self.state == "single":
            self.trusted = [self.trusted[step == "finish"]]
        assert (output["state"], output["ca"]) == (self.state, self.pem)

    def check_info(self):
        info = self.cluster.output("cert_info")
        assert info["rotation"] == {"state": self.state, "ca": self.pem}
        assert self.signer.fingerprint in info["authority"]["fingerprint"]

    def faults(self, node):
        """The node's files that differ from the model."""
        wanted = {"ca.crt": self.pem, "ca.key": self.trusted[0].key}
        for new in self.trusted[1:]:
            wanted |= {"ca.crt.next": new.pem, "ca.key.next": new.key}
        found, served = ca_files(node), served_issuer(node)
        own = certificates((node.data / "keys/node.crt").read_text())[0]
        if node.id not in self.cluster.voters():
            wanted = {name: text for name, text in wanted.items() if "key" not in name}
        wanted |= dict.fromkeys(["node.crt", "served"], self.signer.certificate.subject)
        found |= {"node.crt": own.issuer, "served": served}
        return sorted(name for name in wanted | found if wanted.get(name) != found.get(name))

    def wait_until_followed(self, *nodes):
        for node in nodes or self.cluster.nodes:
            node.wait_ready()
            with contextlib.suppress(AssertionError):
                wait_for("its files", lambda node=node: not self.faults(node))
            assert not self.faults(node), f"{node.name} in {self.state}: {self.faults(node)}"

    def refusal(self, step, **options):
        """The text with which a step is declined. It must change nothing."""
        before = [ca_files(node) for node in self.cluster.nodes]
        options |= {"check": False, "timeout": PATIENCE}
        result = self.cluster.client.exec("cert_rotate", {"step": step}, **options)
        assert result.name == "DECLINED", result
        assert [ca_files(node) for node in self.cluster.nodes] == before
        self.check_info()
        return result.description
