"""Answers that no real provider gives on demand: bad ID tokens, and other shapes of claims."""

import hmac
import itertools
import json
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils
from cryptography.hazmat.primitives.hashes import SHA256

from lab import oidc
from lab.cluster import own_address, wait_for
from lab.neighbour import certificate
from lab.oidc import base64url, new_verifier
from sign_on.logins import entry, rpc

RSA, FOREIGN = (rsa.generate_private_key(65537, 2048) for _ in range(2))
EC = ec.generate_private_key(ec.SECP256R1())
_numbers = itertools.count()


def jwk(kid, key):
    numbers = key.public_key().public_numbers()
    if key is EC:
        x, y = (base64url(it.to_bytes(32)) for it in (numbers.x, numbers.y))
        return {"kid": kid, "kty": "EC", "crv": "P-256", "x": x, "y": y}
    return {"kid": kid, "kty": "RSA", "n": base64url(numbers.n.to_bytes(257)), "e": "AQAB"}


def signed(claims, alg="RS256", kid="rsa", key=RSA):
    header = {"alg": alg} | ({"kid": kid} if kid else {})
    message = ".".join(base64url(json.dumps(part).encode()) for part in (header, claims)).encode()
    signature = b""
    if alg == "RS256":
        signature = key.sign(message, padding.PKCS1v15(), SHA256())
    elif alg == "ES256":
        pair = utils.decode_dss_signature(EC.sign(message, ec.ECDSA(SHA256())))
        signature = b"".join(number.to_bytes(32) for number in pair)
    elif alg == "HS256":
        signature = hmac.digest(oidc.CLIENT_SECRET.encode(), message, "sha256")
    return f"{message.decode()}.{base64url(signature)}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        name = self.path.rpartition("/")[2]
        self.server.asked.append(name)
        self.server.answering.wait()
        body = json.dumps(self.server.documents[name]).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


class FakeProvider(ThreadingTCPServer):
    """Its issuer ends with a slash, as Authentik's and Auth0's do."""

    def __init__(self, cluster, folder):
        host = own_address()
        super().__init__((host, 0), Handler)
        certificate(folder, host)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.cluster, self.folder, self.asked = cluster, folder, []
        self.answering = threading.Event()
        self.issuer = f"https://{host}:{self.server_address[1]}/realm/"
        names = ["authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint"]
        discovery = {"issuer": self.issuer} | {name: self.issuer + name for name in names}
        keys = [{"kty": "new kind"}, jwk("ec", EC), jwk("rsa", RSA)]
        self.documents = {"openid-configuration": discovery, "jwks_uri": {"keys": keys}}
        self.answering.set()
        self.set_up()

    def handle_error(self, *_):
        """The node hangs up on an answer that is too long or too late."""

    def set_up(self, **more):
        self.cluster.output("user_oidc_set", oidc.settings(self.issuer, self.folder, **more))

    def log_in(self, changes=None, info=None, code="code", **signing):
        """Returns the node's answer. None in `changes` removes a claim."""
        verifier, challenge = new_verifier()
        name = f"person{next(_numbers)}"
        claims = {"iss": self.issuer, "aud": "tiebeam", "sub": name, "exp": time.time() + 300}
        claims |= {"nonce": challenge, "preferred_username": name, "groups": ["/staff"]}
        claims = {key: it for key, it in (claims | (changes or {})).items() if it is not None}
        self.documents["token_endpoint"] = {"id_token": signed(claims, **signing)}
        self.documents["userinfo_endpoint"] = {"sub": name} | (info or {})
        uri = f"{self.cluster.nodes[0].url}/console/"
        return rpc(self.cluster, "oidc_finish", code, verifier, uri)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def provider(cluster, tmp_path):
    with FakeProvider(cluster, tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield server
        server.answering.set()
        server.shutdown()


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"alg": "ES256", "kid": "ec"},
        {"kid": None},
        {"changes": {"aud": ["other", "tiebeam"], "azp": "tiebeam"}},
        {"changes": {"groups": "/staff"}},
        {"changes": {"groups": None}, "info": {"groups": ["/staff"]}},
        {"code": "c" * 7000},
    ],
    ids=lambda options: str(options)[:60],
)
def test_a_good_token_logs_in(provider, options):
    assert "token" in provider.log_in(**options).json()["result"]
    assert ("userinfo_endpoint" in provider.asked) == ("info" in options)


@pytest.mark.parametrize(
    "options",
    [
        {"alg": "none"},
        {"alg": "HS256"},
        {"alg": "ES256"},
        {"key": FOREIGN},
        {"code": "c" * 8200},
        *({"changes": {claim: None}} for claim in ("iss", "aud", "sub", "exp", "nonce")),
        *({"changes": {claim: "other"}} for claim in ("iss", "aud", "azp", "nonce")),
        {"changes": {"exp": 1}},
        {"changes": {"nbf": 1 << 40}},
    ],
    ids=lambda options: "foreign key" if "key" in options else str(options)[:60],
)
def test_a_bad_token_is_refused_without_a_reason(cluster, provider, options):
    users = cluster.output("user_list")
    answer = provider.log_in(**options)
    assert (answer.status_code, answer.text) == (401, "login required\n")
    assert cluster.output("user_list") == users


def test_refusals_are_throttled_and_recorded(cluster, provider):
    for _ in range(3):
        began = time.monotonic()
        assert provider.log_in(alg="none").status_code == 401
    assert time.monotonic() - began >= 1

    def is_recorded():
        failures = [it for it in cluster.client.history() if it.get("audit") == "login_failed"]
        return any(failure.get("object") == "oidc" for failure in failures)

    wait_for("the record", is_recorded)


@pytest.mark.parametrize(
    ("changes", "info", "reason"),
    [
        ({"_claim_names": {"groups": "src1"}}, {}, "only the groups or roles of this application"),
        ({}, {"sub": "other", "groups": ["/ops"]}, "somebody else"),
        ({}, {}, "no claim `groups`"),
    ],
)
def test_a_valid_token_without_groups_is_explained(provider, changes, info, reason):
    answer = provider.log_in({"groups": None} | changes, info)
    assert answer.status_code == 401 and reason in answer.text


@pytest.mark.parametrize(
    ("changes", "info"),
    [
        ({"_claim_names": {"groups": "src1"}}, {}),
        pytest.param({}, {"sub": "other"}, marks=pytest.mark.long),
        pytest.param({}, {"_claim_names": {"groups": "src1"}}, marks=pytest.mark.long),
        ({}, {"padding": " " * (1 << 20)}),
    ],
)
def test_groups_that_cannot_be_read_change_nobody(cluster, provider, changes, info):
    name = provider.log_in().json()["result"]["user"]
    before = entry(cluster, name)
    claims = {"sub": name, "preferred_username": name, "groups": None} | changes
    assert not provider.log_in(claims, {"sub": name} | info).is_success
    assert entry(cluster, name) == before


def test_claims_may_be_pointers_and_a_mail_address_must_not_be_unverified(cluster, provider):
    provider.set_up(name_claim="email", groups_claim="/realm_access/roles")
    claims = {"email": "Jane@Example.org", "realm_access": {"roles": ["/ops"]}}
    assert "not verified" in provider.log_in(claims | {"email_verified": False}).text
    assert provider.log_in(claims).is_success
    assert entry(cluster, "jane@example.org")["group"] == "exaadm"


@pytest.mark.parametrize("claim", ["name_claim", "groups_claim"])
def test_only_a_true_or_absent_email_verified_lets_an_address_count(provider, claim):
    address = f"{claim}@example.org"
    provider.set_up(groups={"exaadm": [address, "/staff"]}, **{claim: "email"})
    claims = {"sub": claim, "email": address, "preferred_username": claim}
    for verified in (False, "false", "", 0):
        assert "not verified" in provider.log_in(claims | {"email_verified": verified}).text
    for verified in (True, "true", None):
        assert "result" in provider.log_in(claims | {"email_verified": verified}).json()


def test_an_unverified_address_that_gives_neither_name_nor_groups_is_ignored(provider):
    claims = {"email": "kim@example.org", "email_verified": False}
    assert "result" in provider.log_in(claims).json()


def test_an_unknown_key_reads_the_keys_again_but_not_each_time(provider):
    began = time.monotonic()
    assert provider.log_in().is_success
    provider.documents["jwks_uri"] = {"keys": [jwk("next", FOREIGN)]}
    wait_for("the new key", lambda: provider.log_in(kid="next", key=FOREIGN).is_success)
    assert time.monotonic() - began >= 10 and provider.asked.count("jwks_uri") == 2


def test_an_answer_that_is_too_long_or_too_late_is_a_503(cluster, provider):
    provider.documents["jwks_uri"]["padding"] = " " * (1 << 20)
    assert provider.log_in().status_code == 503
    provider.answering.clear()
    with ThreadPoolExecutor() as pool:
        assert {it.status_code for it in pool.map(provider.log_in, [{}] * 3)} == {503}
    assert "more than 1 MiB" in cluster.master().log()
