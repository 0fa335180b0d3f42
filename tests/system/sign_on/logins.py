"""Logins as they are on the wire, and the search for secrets."""

import base64
import contextlib

import tiebeam

from lab.buckets import session
from lab.cluster import PATIENCE


def rpc(cluster, method, *params, node=None, **options):
    """Returns the HTTP answer of one call."""
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    with session(cluster) as http:
        return http.post(f"{(node or cluster.master()).url}/", json=body, **options)


def status(cluster, name, password):
    return rpc(cluster, "user_state", auth=(name, password)).status_code


def token_status(cluster, token):
    return rpc(cluster, "user_state", headers={"authorization": f"Bearer {token}"}).status_code


def log_in(cluster, name, password):
    return rpc(cluster, "user_login", name, password).raise_for_status().json()["result"]["token"]


def with_token(cluster, token):
    urls = [node.url for node in cluster.nodes]
    return tiebeam.Client(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)


def entry(cluster, name):
    return cluster.client.exec("user_info", {"username": name}, volatile=True).output


def named_problems(cluster):
    """The problems as an administrator sees them."""
    return " ".join(cluster.client.exec("cluster_info", volatile=True).output["health"]["problems"])


def files_with(cluster, secret):
    """The nodes' files that have the secret, in clear or encoded."""
    secret = secret.encode()
    spellings = [secret, secret.hex().encode()]
    spellings += [base64.b64encode(secret[offset:][:18]) for offset in range(3)]
    found = []
    for path in (path for node in cluster.nodes for path in node.folder.rglob("*")):
        with contextlib.suppress(OSError):
            content = path.read_bytes() if path.is_file() else b""
            found += [path] if any(spelling in content for spelling in spellings) else []
    return found
