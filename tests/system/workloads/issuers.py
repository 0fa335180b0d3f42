"""An issuer on loopback that signs tokens with GitLab's claims, and the users who trust it."""

import itertools
import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.hazmat.primitives.hashes import SHA256

from lab.cluster import own_address
from lab.neighbour import certificate
from lab.oidc import base64url
from teams.company import add_group, issue

MAIN = {"project_id": "20", "namespace_id": "7", "ref_path": "refs/heads/main"}
MAIN |= {"sub": "project_path:shop/values:ref_type:branch:ref:main", "user_login": "dana"}
TRUST = {"issuer": "gitlab", "project_id": 20, "ref_path": "refs/heads/main"}
_numbers = itertools.count()


class Key:
    def __init__(self, kid=None):
        self.kid, self._key = kid or f"key{next(_numbers)}", ec.generate_private_key(ec.SECP256R1())

    def public(self):
        numbers = self._key.public_key().public_numbers()
        x, y = (base64url(it.to_bytes(32)) for it in (numbers.x, numbers.y))
        return {"kid": self.kid, "kty": "EC", "crv": "P-256", "x": x, "y": y}

    def sign(self, claims, alg="ES256"):
        parts = {"alg": alg, "kid": self.kid}, claims
        message = ".".join(base64url(json.dumps(part).encode()) for part in parts)
        pair = utils.decode_dss_signature(self._key.sign(message.encode(), ec.ECDSA(SHA256())))
        signature = b"".join(it.to_bytes(32) for it in pair) if alg == "ES256" else b""
        return f"{message}.{base64url(signature)}"


def key_set(*keys):
    return json.dumps({"keys": [key.public() for key in keys]})


def audience(cluster, user):
    if not hasattr(cluster, "own_name"):
        cluster.own_name = cluster.client.exec("cluster_info", volatile=True).output["name"]
    return f"tiebeam:{cluster.own_name}:{user}"


def claims_for(cluster, url, user="ci", seconds=300, **changes):
    """None removes a claim."""
    claims = {"iss": url, "aud": audience(cluster, user), "jti": next(_numbers)}
    claims |= {"iat": time.time(), "exp": time.time() + seconds} | MAIN | changes
    return {name: value for name, value in claims.items() if value is not None}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        issuer = self.server
        issuer.asked.append(self.path)
        discovery = json.dumps({"issuer": issuer.url, "jwks_uri": f"{issuer.url}/keys"})
        body = (
            key_set(*filter(None, [issuer.key])) if self.path == "/keys" else discovery
        ).encode()
        self.send_response(502 if issuer.is_down else 200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Issuer(ThreadingTCPServer):
    def __init__(self, folder):
        host = own_address()
        super().__init__((host, 0), _Handler)
        certificate(folder, host)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url, self.authority = (
            f"https://{host}:{self.server_address[1]}",
            folder / "authority.pem",
        )
        self.key, self.asked, self.is_down = Key(), [], False

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def settings(self, **more):
        return {
            "name": "gitlab",
            "issuer": self.url,
            "authority": self.authority.read_text(),
        } | more

    def token(self, cluster, user="ci", **changes):
        return self.key.sign(claims_for(cluster, self.url, user, **changes))

    def set_up(self, cluster):
        """The team `shop` may trust this issuer. Its pipeline `ci` does, for the main branch."""
        add_group(cluster, "shop")
        issue(cluster, "group:shop", "team", "owner", paths=["app/shop"], reveal=True)
        cluster.output("user_issuer_set", self.settings(teams={"shop": {"namespace_id": 7}}))
        cluster.output("user_create", username="ci", group="shop", password="", trusts=[TRUST])
        cluster.client.config_set("app/shop/port", 80)
