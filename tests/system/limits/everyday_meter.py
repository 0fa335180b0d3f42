"""Measures the CPU time of the everyday commands, for the nodes and the client together."""

import contextlib
import functools
import http.client
import itertools
import json
import resource
import shlex
import ssl
import time
from pathlib import Path
from statistics import median
from string import Template

import yaml

from lab.cluster import PATIENCE, wait_for
from lab.records import wait_for_record
from limits.everyday import add_subjects
from limits.load import now
from waiting.test_speed import cpu_ms

METHODS = ("values", "job_info", "job_history")
ROUTES = ("GET", "PUT")
INTERFACES = {"cli": "command line", "python": "Python client", "http": "HTTP"}
# `cluster diff` has found changes.
DIFFERS = 7
_numbers = itertools.count(7_000_000)


def parse(call):
    """The name, the parameters and the options."""
    name, text = call.split(" ", 1)
    options = {"dry_run": True} if text.endswith(" dry_run") else {}
    text = text.removesuffix(" dry_run")
    return name, yaml.safe_load(text) if text.startswith("{") else text, options


class Site:
    """A cluster with the subjects. Each interface returns a function that makes the call."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.clients, self.old = add_subjects(cluster)
        self.line = None

    @functools.cached_property
    def tokens(self):
        """Made at their first use, because the removal of a node revokes older ones."""
        return {user: client.login().token for user, client in self.clients.items()}

    def connect(self):
        """Opens the line of `http` for a `with`, because a node hangs up on an idle one."""
        tls = ssl.create_default_context(cafile=self.cluster.ca_file)
        master = self.cluster.master().address
        self.line = http.client.HTTPSConnection(master, context=tls, timeout=PATIENCE)
        return contextlib.closing(self.line)

    def cli(self, words, user):
        def run():
            ended = self.cluster.cli(*shlex.split(words), user=user, check=False)
            assert ended.returncode in (0, DIFFERS), ended.stdout + ended.stderr
            return ended.stdout

        return run

    def python(self, call, user):
        client, (name, params, options) = self.clients[user], parse(call)
        if name == "values":
            return lambda: client.values(**params)
        if name in METHODS:
            return lambda: client.call(name, [params])
        return lambda: vars(client.exec(name, params, timeout=PATIENCE, **options))

    def http(self, call, user):
        name, params, options = parse(call)
        if name in ROUTES:
            verb, (target, _, body) = name, params.partition(" ")
        else:
            job = {"method": "job_exec", "params": [name, {"params": params} | options]}
            request = {"method": name, "params": [params]} if name in METHODS else job
            verb, target, body = "POST", "/", json.dumps({"jsonrpc": "2.0", "id": 1} | request)

        def run():
            self.line.request(verb, target, body, {"Authorization": f"Bearer {self.tokens[user]}"})
            answer = self.line.getresponse()
            text = answer.read().decode()
            assert answer.status == 200, text
            if name not in ROUTES:
                assert json.loads(text)["result"].get("result_code", 0) == 0, text
            return text

        return run

    def revision(self):
        return self.cluster.client.exec("cluster_info", volatile=True).output["revision"]

    def quiet_cpu_ms(self):
        """The nodes' CPU time, once they have ended the work that follows an answer."""

        def used():
            return sum(map(cpu_ms, self.cluster.nodes))

        def look():
            before = used()
            time.sleep(0.005)
            return (after := used()) - before < 0.1 and after

        return wait_for("quiet nodes", look, pause=0)

    def cost_ms(self, row, interface):
        file = self.cluster.folder / f"{row.name.partition(':')[0]}.yaml"
        names = {"n": next(_numbers), "now": now(), "file": file}
        names |= {"old": self.old.revision, "old_job": self.old.job_id}

        def fill(text):
            return Template(text).substitute(names)

        for call in row.before.splitlines():
            done = self.cluster.exec(*parse(fill(call))[:2]).check()
            names |= {"job": wait_for_record(self.cluster, done.job_id), "revision": done.revision}
        revision = self.revision()
        names["previous"] = revision - 1
        file.write_text(fill(row.file))
        is_cli = interface == "cli"
        run = getattr(self, interface)(fill(row.words if is_cli else row.call), row.user)
        client_s = children_s if is_cli else time.process_time
        node_before, client_before = self.quiet_cpu_ms(), client_s()
        answer = run()
        cost = 1000 * (client_s() - client_before) + self.quiet_cpu_ms() - node_before
        with contextlib.suppress(FileNotFoundError):
            answer = Path(f"{file}.out").read_text()
        assert fill(row.shows) in str(answer), interface
        assert self.revision() == revision + row.writes, interface
        return cost


def children_s():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def measure(small, large, row, rounds):
    """Yields each interface of a row, with its median cost in each site. Slow rows get 3 rounds."""
    is_route = row.call.startswith(ROUTES)
    offered = {"cli": row.words, "python": row.call and not is_route, "http": row.call}
    with small.connect(), large.connect():
        for interface in filter(offered.get, offered):
            costs, enough = {small: [], large: []}, time.monotonic() + 3
            for turn in range(1 + rounds):
                for site in (large, small)[:: -1 if turn % 2 else 1]:
                    costs[site].append(site.cost_ms(row, interface))
                if turn >= 3 and time.monotonic() > enough:
                    break
            # The first turn pays for the login and the connection.
            yield interface, [median(each[1:]) for each in costs.values()]


class Table:
    """For each row and interface, the cost in the small and in the large cluster."""

    HEAD = (
        f"{'CPU time in ms':24}{''.join(f'{title:>24}' for title in INTERFACES.values())}\n"
        f"{'':24}{'    small   large  ratio' * len(INTERFACES)}"
    )

    def __init__(self):
        self._rows = {}

    def add(self, name, costs_by_interface):
        for interface, costs in costs_by_interface:
            self._rows.setdefault(name, {})[interface] = costs

    def line(self, name):
        def cell(costs):
            return f"{costs[0]:9.1f}{costs[1]:8.1f}{costs[1] / costs[0]:7.2f}" if costs else ""

        return f"{name:24}" + "".join(f"{cell(self._rows[name].get(it)):24}" for it in INTERFACES)

    def __str__(self):
        def worst_ratio(name):
            return max(large / small for small, large in self._rows[name].values())

        return "\n".join([self.HEAD, *map(self.line, sorted(self._rows, key=worst_ratio))])
