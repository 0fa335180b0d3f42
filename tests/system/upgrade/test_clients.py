"""The clients of a release with this daemon, and these clients with a release's daemon."""

import contextlib
import json
import subprocess
import sys
import time

import pytest
import tiebeam

from lab.cluster import PATIENCE, Cluster, wait_for
from lab.neighbour import printed_by
from lab.releases import daemon_of, last_release_and
from lab.watchers import wait_asleep
from network.clients import Gate, beside, outcomes
from network.nodes import COMMANDS
from upgrade.builds import old_and_new

pytestmark = [pytest.mark.long, pytest.mark.released]
SCRIPT = """
import json, os, tiebeam
assert tiebeam.__file__.startswith(os.environ["PYTHONPATH"])
client = tiebeam.Client()
print(json.dumps({}))
"""


@pytest.mark.parametrize("route", ["redirect", "socket"])
@pytest.mark.parametrize(
    ("release", "clients", "daemon"),
    [
        ("TIEBEAM_OLDER", "new", "old"),
        ("TIEBEAM_OLDER", "old", "new"),
        pytest.param("TIEBEAM_C3DD9765", "old", "new", marks=pytest.mark.older_release),
        pytest.param("TIEBEAM_F9A292D6", "old", "new", marks=pytest.mark.older_release),
        pytest.param("TIEBEAM_6808C253", "old", "new", marks=pytest.mark.older_release),
    ],
)
def test_jobs_watches_and_events(release, tmp_path_factory, tmp_path, clients, daemon, route):
    builds = old_and_new(release, tmp_path)
    cluster = builds[daemon].cluster(tmp_path_factory.mktemp("c"), 3, COMMANDS)
    with cluster, contextlib.ExitStack() as stack:
        master = cluster.master()
        follower = next(node for node in cluster.nodes if node is not master)
        variables = {"HOME": tmp_path, "PYTHONPATH": builds[clients].python_path}
        if route == "socket":
            variables["TIEBEAM_SOCKET"] = follower.socket
        else:
            variables |= cluster.cli_environment() | {"TIEBEAM_URL": follower.url}

        def python(expression):
            return [sys.executable, "-c", SCRIPT.format(expression)]

        def rust(*words):
            return [builds[clients].tiebeam, "-j", *words]

        def run(argv):
            return json.loads(printed_by(*argv, env=variables))

        run(python("client.config_set('app/a', 'green').ok"))
        assert run(rust("config", "get", "app/a")) == "green"
        run(rust("config", "set", "app/a", "blue"))
        assert run(python("client.config_get('app/a')")) == "blue"

        gates = [Gate(tmp_path, follower) for _ in range(3)]
        job = run(python(f"client.start('command_run', {gates[0].params})"))
        argv = rust("follow", "--all", "--kinds", "config")
        follow = stack.enter_context(subprocess.Popen(argv, env=variables, stdout=subprocess.PIPE))
        stack.callback(follow.kill)
        event = "next(client.events(jobs='all', kinds=['config'])).revision"
        calls = {
            "Python exec": beside(run, python(f"client.exec('command_run', {gates[1].params}).ok")),
            "Rust exec": beside(lambda: bool(run(rust(*gates[2].words)))),
            "Python wait": beside(run, python(f"client.wait({job!r})")),
            "Rust wait": beside(run, rust("wait", job)),
            "Python watch": beside(run, python("client.config_watch('app/a', 'blue')")),
            "Rust watch": beside(run, rust("config", "get", "--wait", "app/a")),
            "Python events": beside(run, python(event)),
            "Rust events": beside(lambda: json.loads(follow.stdout.readline())["revision"]),
        }
        wait_for("all commands run", lambda: all(gate.runs() for gate in gates))
        wait_asleep(cluster, len(calls))
        # The calls must outlast a client's pings and its first short poll.
        time.sleep(10)
        revision = cluster.client.config_set("app/a", "red").revision
        for gate in gates:
            gate.open()
        expected = {"exec": True, "wait": True, "watch": "red", "events": revision}
        assert outcomes(calls, PATIENCE) == {name: expected[name.split()[1]] for name in calls}
        assert [gate.runs() for gate in gates] == [1, 1, 1]

        since = cluster.client.call("events", [{"jobs": "all"}, 0])[-1]["cursor"]
        event = f"next(client.events(jobs='all', kinds=['config'], since={since!r})).revision"
        streams = {
            "Python": beside(run, python(event)),
            "Rust": beside(lambda: json.loads(follow.stdout.readline())["revision"]),
        }
        wait_asleep(cluster, len(streams))
        master.kill9()
        revision = cluster.client.config_set("app/a", "black").revision
        assert outcomes(streams) == dict.fromkeys(streams, revision)


@pytest.mark.parametrize(
    "release",
    last_release_and(
        "TIEBEAM_C3DD9765",
        "TIEBEAM_F9A292D6",
        "TIEBEAM_6808C253",
        "TIEBEAM_9CF14916",
        "TIEBEAM_DD872D7",
    ),
)
def test_plain_job_calls_reach_any_release(release, tmp_path):
    """An upgrade needs them."""
    cluster = Cluster(tmp_path)
    cluster.nodes[0].program = daemon_of(release)
    with cluster:
        cluster.output("config_set", path="app/a", value="green")
        assert "green" in cluster.cli("exec", "config_get", "path:", "app/a").stdout
        cluster.cli("node", "wait", "ready", "--nids", "[11]")
        restart = cluster.cli("node", "restart", "--nodes", "all", check=False)
        assert "not run by systemd" in restart.stderr
        with pytest.raises(tiebeam.UnknownMethod) as refusal:
            cluster.client.call("method_of_a_later_release", [])
        assert "upgrade" in refusal.value.hint
