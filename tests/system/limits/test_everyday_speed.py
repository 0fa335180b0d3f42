"""What each everyday command costs in a large cluster, beside a small one with the same subjects.

A cost is the CPU time of the node and the client together. `-k` picks rows, as in `-k history`.
TIEBEAM_EVERYDAY_SCALE multiplies the sizes of the large cluster, and is 1 by default.
TIEBEAM_EVERYDAY_ROUNDS is the number of calls for each median, 7 by default. Slow rows get 3.
"""

import contextlib
import http.client
import itertools
import json
import os
import resource
import shlex
import ssl
import time
from pathlib import Path
from statistics import median
from string import Template

import pytest
import yaml

from lab.cluster import PATIENCE, wait_for
from lab.records import wait_for_record
from limits.everyday import ROWS, add_neighbours, add_subjects
from limits.load import now, wait_idle
from waiting.test_speed import cpu_ms

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]
SCALE = float(os.environ.get("TIEBEAM_EVERYDAY_SCALE", 1))
ROUNDS = int(os.environ.get("TIEBEAM_EVERYDAY_ROUNDS", 7))
METHODS = ("values", "job_info", "job_history")
ROUTES = ("GET", "PUT")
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
        self.cluster, [self.node] = cluster, cluster.nodes
        self.clients, self.old = add_subjects(cluster)
        self.tokens = {user: client.login().token for user, client in self.clients.items()}
        tls = ssl.create_default_context(cafile=cluster.ca_file)
        self.line = http.client.HTTPSConnection(self.node.address, context=tls, timeout=PATIENCE)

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
        """The node's CPU clock, once it has ended the work that follows an answer."""

        def look():
            before = cpu_ms(self.node)
            time.sleep(0.005)
            return (after := cpu_ms(self.node)) - before < 0.1 and after

        return wait_for("a quiet node", look, pause=0)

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


@pytest.fixture(scope="module")
def sites(make_module_cluster):
    begun = time.monotonic()
    small, large = (Site(make_module_cluster()) for _ in range(2))
    add_neighbours(large.cluster, SCALE)
    size = len(json.dumps(large.cluster.client.config_get(volatile=True), separators=",:"))
    wait_idle(large.node)
    took = time.monotonic() - begun
    print(
        f"\n{size / 1e6:.1f} MB of configuration and {large.revision()} revisions in {took:.0f} s"
    )
    with contextlib.closing(small.line), contextlib.closing(large.line):
        yield small, large


@pytest.fixture(scope="module")
def table():
    """For each row and interface, the cost in the small and in the large cluster."""
    rows = {}
    yield rows

    def cell(costs):
        return f"{costs[0]:9.1f}{costs[1]:8.1f}{costs[1] / costs[0]:7.2f}" if costs else " " * 24

    interfaces = {"cli": "command line", "python": "Python client", "http": "HTTP"}
    print(f"\n{'CPU time in ms':24}" + "".join(f"{title:>24}" for title in interfaces.values()))
    print(" " * 24 + "    small   large  ratio" * len(interfaces))
    for name in sorted(rows, key=lambda name: max(b / a for a, b in rows[name].values())):
        print(f"{name:24}" + "".join(cell(rows[name].get(one)) for one in interfaces))


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_a_command(sites, table, row):
    is_route = row.call.startswith(ROUTES)
    offered = {"cli": row.words, "python": row.call and not is_route, "http": row.call}
    for site in sites:
        # The node hangs up on an idle connection.
        site.line.close()
    for interface in filter(offered.get, offered):
        costs, enough = {site: [] for site in sites}, time.monotonic() + 3
        for turn in range(1 + ROUNDS):
            for site in sites[:: 1 if turn % 2 else -1]:
                costs[site].append(site.cost_ms(row, interface))
            if turn >= 3 and time.monotonic() > enough:
                break
        # The first turn pays for the login and the connection.
        table.setdefault(row.name, {})[interface] = [median(each[1:]) for each in costs.values()]
