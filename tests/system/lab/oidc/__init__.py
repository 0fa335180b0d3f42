"""npm's `oidc-provider`, and the steps of a login by OpenID Connect."""

import base64
import contextlib
import hashlib
import json
import secrets
import ssl
import tempfile
from pathlib import Path
from urllib.parse import parse_qs, urljoin, urlsplit

import httpx

from ..cluster import PATIENCE, need, own_address
from ..neighbour import certificate, prepared, serving

PORT = 20443
# These characters must be form-encoded inside Basic authentication.
CLIENT_SECRET = "secret-of-the-client +%2F:&"
GROUPS = {"exaadm": ["/ops"], "exausers": ["/staff"]}


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def new_verifier():
    """Returns a PKCE verifier and its challenge."""
    verifier = secrets.token_urlsafe(32)
    return verifier, base64url(hashlib.sha256(verifier.encode()).digest())


def settings(issuer, folder, /, **more):
    """The parameters of `user_oidc_set`."""
    client = {"client_id": "tiebeam", "client_secret": CLIENT_SECRET, "groups": GROUPS}
    client |= dict.fromkeys(["scopes", "name_claim", "groups_claim"])
    return client | {"issuer": issuer, "authority": (folder / "authority.pem").read_text()} | more


class Provider:
    def __init__(self, folder):
        self.folder = folder
        self.host = own_address()
        self.issuer = f"https://{self.host}:{PORT}"
        self._people = {}

    def settings(self, **more):
        return settings(self.issuer, self.folder, **more)

    def person(self, name, *groups, subject=None):
        """Without groups, the claim is left out, as by Keycloak and Okta."""
        claims = {"groups": groups} if groups else {}
        self._people[subject or name] = {"preferred_username": name} | claims
        (self.folder / "people.json").write_text(json.dumps(self._people))
        return subject or name

    def code(self, url, subject):
        """Logs in and consents, as a browser would. Returns the code."""
        tls = ssl.create_default_context(cafile=self.folder / "authority.pem")
        forms = [{"prompt": "login", "login": subject}, {"prompt": "consent"}]
        with httpx.Client(verify=tls, trust_env=False, timeout=PATIENCE) as browser:
            while url.startswith(self.issuer):
                is_form = "/interaction/" in url
                answer = browser.post(url, data=forms.pop(0)) if is_form else browser.get(url)
                assert answer.is_redirect, answer.text
                url = urljoin(url, answer.headers["location"])
        return parse_qs(urlsplit(url).query)["code"][0]


@contextlib.contextmanager
def open_provider(parent, redirect_uris):
    provider = Provider(Path(tempfile.mkdtemp(prefix="oidc", dir=parent)))
    folder = provider.folder
    certificate(folder, provider.host)
    client = {"client_id": "tiebeam", "client_secret": CLIENT_SECRET}
    client |= {"issuer": provider.issuer, "redirect_uris": redirect_uris}
    (folder / "client.json").write_text(json.dumps(client))
    library = prepared("npm") / "node_modules/oidc-provider"
    argv = [need("node"), Path(__file__).with_name("provider.mjs"), library, folder]
    with serving(argv, folder / "provider.log", (provider.host, PORT)):
        yield provider
