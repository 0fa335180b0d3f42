"""Clients that wait in `events` or `values`. They need no threads, so there can be thousands."""

import http.client
import json
import resource
import ssl
from concurrent.futures import ThreadPoolExecutor

import tiebeam

from .buckets import session
from .cluster import PASSWORD, PATIENCE, lacking, new_id, wait_for

# The longest wait of `events`. It exceeds PATIENCE, so its end cannot pass for a wake-up.
POLL_S = 300


def metrics(cluster, node):
    with session(cluster) as client:
        answer = client.get(f"{node.url}/metrics", auth=("admin", PASSWORD)).raise_for_status()
    rows = (line.rsplit(" ", 1) for line in answer.text.splitlines() if line.startswith("tiebeam_"))
    return {name.removeprefix("tiebeam_"): float(value) for name, value in rows}


def wait_asleep(cluster, count):
    """Waits until exactly `count` calls wait on the master."""
    master = cluster.master()

    def waiting():
        now = metrics(cluster, master)
        return now["waiting_calls"] + now["watchers"]

    wait_for(f"{count} calls wait", lambda: waiting() == count)


def wait_for_watchers(cluster, count, nodes=None):
    """Waits until these nodes, or else all, have exactly `count` watchers together."""

    def watchers():
        return sum(metrics(cluster, node)["watchers"] for node in nodes or cluster.nodes)

    wait_for(f"{count} watchers", lambda: watchers() == count)


def digests(answer):
    """The `known` that waits for a change after this answer of `values`."""
    return {path: entry["digest"] for path, entry in answer["paths"].items()}


class Watcher:
    """One connection, whose answers are read only when the test asks for them."""

    def __init__(self, service, node):
        self.path = service.path
        self.headers = {"Authorization": f"Bearer {service.token}"}
        self.http = http.client.HTTPSConnection(node.address, context=service.tls, timeout=PATIENCE)

    def send(self, method, *params):
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        self.http.request("POST", "/", json.dumps(call), self.headers)
        return self

    def watch(self, seconds=POLL_S, **event_filter):
        return self.send("events", {"path": self.path} | event_filter, seconds)

    def values(self, *seconds, **query):
        return self.send("values", {"paths": [self.path]} | query, *seconds)

    def watch_values(self):
        """Waits in `values` for the next change."""
        return self.values(POLL_S, known=digests(self.values().result()))

    def watch_in_batch(self, count, **event_filter):
        """Spares a handshake for each call. The reply is a list."""
        params = [{"path": self.path} | event_filter, POLL_S]
        call = {"jsonrpc": "2.0", "method": "events", "params": params}
        calls = [call | {"id": number} for number in range(count)]
        self.http.request("POST", "/", json.dumps(calls), self.headers)
        return self

    def reply(self):
        """The whole reply, with `result` or `error`."""
        return json.load(self.http.getresponse())

    def result(self):
        reply = self.reply()
        assert "result" in reply, reply
        return reply["result"]

    def entry(self):
        [only] = self.result()
        return only


class Service:
    """A new user with a token, who may read only `path`. A `with` closes their watchers."""

    def __init__(self, cluster, **permit):
        number = new_id()
        self.cluster = cluster
        self.name = f"service{number}"
        self.parent = f"app/{self.name}"
        self.path = f"{self.parent}/web"
        self.tls = ssl.create_default_context(cafile=cluster.ca_file)
        self.watchers = []
        account = {"userid": number, "group": "exausers", "login_enabled": True}
        cluster.output("user_create", account, username=self.name)
        rights = {"to": self.name, "may": ["config_get"], "paths": [self.path]}
        self.permit = cluster.output("permit_issue", rights | permit)["permit"]
        self.token = cluster.output("token_create", username=self.name, name="web")["token"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.hang_up()

    def hang_up(self):
        while self.watchers:
            self.watchers.pop().http.close()

    def set(self, value):
        """Changes the value as `admin`."""
        return self.cluster.client.config_set(self.path, value)

    def client(self, node=None, **options):
        """A Python client that keeps to one node, as far as that node answers."""
        url = (node or self.cluster.master()).url
        options = {"timeout": PATIENCE, "learn": False} | options
        return tiebeam.Client(url, ca=self.tls, token=self.token, **options)

    def get(self, target, node=None):
        """The answer of the route for values. It follows no redirect."""
        url = f"{(node or self.cluster.master()).url}/api/v1/values/{target}"
        with session(self.cluster) as client:
            return client.get(url, headers={"Authorization": f"Bearer {self.token}"})

    def connect(self, node=None):
        watcher = Watcher(self, node or self.cluster.master())
        self.watchers.append(watcher)
        return watcher

    def position(self, key):
        """A filter that waits for the next change, by the key `known` or `since`."""
        if key == "known":
            return {key: self.connect().watch(known="").entry()["digest"]}
        return {key: self.connect().watch(0).entry()["cursor"]}

    def watch_many(self, count, **event_filter):
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        # The daemon gives clients only a part of its files.
        if files_max < 2 * count:
            lacking(f"a limit of {2 * count} open files")
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        master = self.cluster.master()
        # Fewer than the handshakes that a node allows one address at a time.
        with ThreadPoolExecutor(8) as pool:
            return list(
                pool.map(lambda _: self.connect(master).watch(**event_filter), range(count))
            )
