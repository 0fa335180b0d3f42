"""A cluster with the two-person rule. `admin` asks, and the auditor `lea` approves."""

import contextlib
import os
import re
from datetime import UTC, datetime, timedelta

import httpx
import pytest
import tiebeam

from .cluster import PASSWORD, PATIENCE, lacking, new_id
from .receiver import Receiver
from .shell import Shell

REFUSAL = "this needs an approval by the group leads"


class Rule:
    """Makes the group `leads`. The rule is off until `turn_on`."""

    def __init__(self, cluster):
        self.cluster, self.is_on = cluster, False
        self.run("group_create", groupname="leads", groupid=3300)
        self.lea = self.user("lea", "leads", "auditor")

    def turn_on(self, **free):
        self.run("general_settings", settings(group="leads", **free))
        self.is_on = True
        return self

    def turn_off(self):
        self.run("general_settings", settings(group=""))
        self.is_on = False

    def user(self, name, group, *more):
        login = {"username": name, "userid": new_id(), "password": PASSWORD}
        self.run("user_create", login, group=group, additional_groups=list(more))
        return self.cluster.connect(name)

    def approved(self, job, params, by=None, **options):
        """Returns the id of a new, approved plan."""
        planned = plan(by or self.cluster.client, job, params, **options)
        grant(self.lea, planned)
        return planned

    def run(self, job, params=None, /, by=None, **more):
        """Runs a job, with an approval if the rule is on."""
        params = (params or {}) | more
        options = {"plan": self.approved(job, params, by)} if self.is_on else {}
        return (by or self.cluster.client).exec(job, params, timeout=PATIENCE, **options)

    @contextlib.contextmanager
    def free_jobs(self, *jobs):
        self.turn_on(free_jobs=jobs)
        try:
            yield
        finally:
            self.turn_on(free_jobs=None)

    @contextlib.contextmanager
    def free_permit(self, *may, **params):
        """Yields the number of a permit that `admin` holds until the block ends."""
        permit = self.run("permit_issue", params, to="admin", may=may, free=True).output["permit"]
        try:
            yield permit
        finally:
            self.cluster.output("permit_revoke", permit=permit)

    @contextlib.contextmanager
    def feed(self, **params):
        """Yields the receiver of a feed with the default filter."""
        with Receiver() as receiver:
            self.run("feed_set", params, name="team", to=receiver.url)
            try:
                yield receiver
            finally:
                self.run("feed_remove", name="team")


def settings(**values):
    return {"changes": {"approvals": values}}


def new_value():
    """Parameters of `config_set` for a path that no other call has."""
    return {"path": f"app/prod/port{new_id()}", "value": 443}


def in_hours(hours):
    return (datetime.now(UTC) + timedelta(hours=hours)).isoformat()


def plan(client, job, params, **options):
    return client.exec(job, params, dry_run=True, timeout=PATIENCE, **options).job_id


def grant(client, planned, **options):
    return client.exec("approval_grant", {"plan": planned}, timeout=PATIENCE, **options)


def ask(client, planned, **params):
    return client.exec("approval_request", {"plan": planned} | params, timeout=PATIENCE)


def reject(client, planned, **options):
    return client.exec("approval_reject", {"plan": planned}, timeout=PATIENCE, **options)


def listed(client):
    """The open requests by their plans."""
    return {row["plan"]: row for row in client.exec("approval_list").output}


def state_of(client, planned):
    return client.info(planned)["plan_state"]["state"]


def shell_of(cluster, user="admin"):
    return Shell(cluster.cli_environment(user), terminal=True)


def plan_in(printed):
    return re.search(r"(?:tiebeam apply|--plan) (\d+\.\d+)", printed)[1]


def asked_in(printed):
    return re.search(r"tiebeam approve (\d+\.\d+)", printed)[1]


def assert_refused(client, job, params=None, **options):
    """Returns the refusal's hint."""
    with pytest.raises(tiebeam.Forbidden, match=REFUSAL) as refusal:
        client.start(job, params, **options)
    return refusal.value.hint


def request(method, *params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def call_as_root(node, method, *params):
    """Returns the JSON-RPC response from the node's socket."""
    if os.geteuid():
        lacking("root, who needs no login on the socket")
    transport = httpx.HTTPTransport(uds=str(node.socket))
    with httpx.Client(transport=transport, trust_env=False, timeout=PATIENCE) as http:
        return http.post("http://localhost/", json=request(method, *params)).json()
