"""Logins as they are on the wire, and the search for secrets."""

import base64
import contextlib
from datetime import UTC, datetime, timedelta

import tiebeam

from lab.buckets import session
from lab.cluster import PATIENCE, wait_for
from lab.oidc import new_verifier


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


def proof(cluster, provider, subject):
    """The arguments of `oidc_finish`."""
    verifier, challenge = new_verifier()
    begun = rpc(cluster, "oidc_begin", challenge).json()["result"]
    return provider.code(begun["url"], subject), verifier, begun["redirect_uri"]


def finish(cluster, provider, subject):
    return rpc(cluster, "oidc_finish", *proof(cluster, provider, subject))


def with_token(cluster, token):
    urls = [node.url for node in cluster.nodes]
    return tiebeam.Client(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)


def entry(cluster, name):
    return cluster.client.exec("user_info", {"username": name}, volatile=True).output


def named_problems(cluster):
    """The problems as an administrator sees them."""
    return " ".join(cluster.client.exec("cluster_info", volatile=True).output["health"]["problems"])


def in_seconds(seconds):
    return (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()


class Work:
    """What an administrator leaves running: a permit for a service, and a schedule."""

    def __init__(self, cluster, name, session_token):
        self.cluster, self.name = cluster, name
        self.service = cluster.user(f"service-of-{name}", "exausers")
        permit = {"to": f"service-of-{name}", "may": ["config_set"], "paths": ["app/web"]}
        with with_token(cluster, session_token) as client:
            client.exec("permit_issue", permit)
            client.exec("schedule_add", {"name": name, "cron": "* * * * * *", "job": "lock_list"})

    def permit_works(self):
        try:
            return self.service.exec("config_set", {"path": "app/web", "value": 1}).ok
        except tiebeam.Forbidden:
            return False

    def wait_for_run(self, outcome):
        def last():
            rows = self.cluster.client.exec("schedule_list", volatile=True).output
            return next(row["last"] or {} for row in rows if row["name"] == self.name)

        earlier = last().get("job")
        wait_for(
            outcome, lambda: (run := last()).get("job") != earlier and run["outcome"] == outcome
        )


def api_token(cluster, name):
    return cluster.output("token_create", name="own", username=name)["token"]


def wait_for_mark(cluster, name, mark):
    return wait_for(f"`{mark}` of {name}", lambda: entry(cluster, name).get(mark))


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
