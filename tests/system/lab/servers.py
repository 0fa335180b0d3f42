"""What watchers report about their servers, and what the cluster makes of it."""

import hashlib

from .cluster import PATIENCE, program, wait_for
from .render import Renderer
from .watchers import digests, metrics

# Longer than any test.
SILENT_S = 3600


def tried(answer):
    """The `tried` of a server that has taken this answer of `values`."""
    parts = [digest for _, digest in sorted(digests(answer).items())]
    return hashlib.sha256("".join([*parts, str(answer.get("released", ""))]).encode()).hexdigest()


def report(service, host, node=None, paths=None, **fields):
    """Claims that a server has tried the present values. The template has its user's name."""
    line, paths = service.connect(node), paths or [service.path]
    claim = {"host": host, "template": service.name, "silent_s": SILENT_S}
    claim["tried"] = tried(line.values(paths=paths).result())
    return line.values(paths=paths, report=claim | fields).result()


def listing(cluster, **filters):
    """The result of `template_servers`, which leaves no record."""
    return cluster.client.exec("template_servers", filters, volatile=True, timeout=PATIENCE)


def states(cluster, **filters):
    rows = listing(cluster, **filters).output
    found = {row["host"]: row["state"] for row in rows}
    assert len(found) == len(rows), rows
    return found


def wait_for_states(service, *wanted):
    """Returns the rows of all servers that read the service's path, once they have these states."""

    def look():
        rows = listing(service.cluster, path=service.path).output
        return sorted(row["state"] for row in rows) == sorted(wanted) and rows

    return wait_for(f"the states are {wanted}", look)


def wait_for_state(service, state):
    """Returns the row of the only server that reads the service's path."""
    return wait_for_states(service, state)[0]


def run_wait(service, *flags, status, limit=PATIENCE):
    """Both outputs of a `tiebeam template servers --wait`, whose own time is never over."""
    words = ["template", "servers", "--path", service.path, "--wait", "1h", *flags]
    ended = service.cluster.cli(*words, check=False, limit=limit)
    assert ended.returncode == status, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


def problems(cluster, word):
    return [one for one in cluster.output("cluster_info")["health"]["problems"] if word in one]


def counts(cluster, node):
    """The metric of servers by state, without zeros."""
    start = 'template_servers{state="'
    found = metrics(cluster, node).items()
    return {name[len(start) : -2]: it for name, it in found if name.startswith(start) and it}


def start_waiting(service, folder):
    """A `tiebeam template servers --wait` that outlasts every deadline, for a `with`."""
    argv = [program("tiebeam"), "template", "servers", "--path", service.path, "--wait", "1h"]
    return Renderer(argv, service.cluster.cli_environment(), folder / "waiting")
