"""A node that is suspended, or offline, after a job has begun."""

import contextlib
import itertools

import pytest

from lab.answers import wait_for_answer
from lab.cluster import Cluster, wait_for
from lab.databases import shared_folder
from lab.nginx import allow_templates, results
from lab.plugins import allow_plugins, install
from lab.shop import Gate
from lab.systemctl import UNIT, Systemctl
from lab.templates import HELD_TIMEOUT_S, Template, holding, shell

SKIPPED = "skipped: node 13 is suspended"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shared_folder() as public:
        cluster = Cluster(tmp_path_factory.mktemp("c"), 3)
        for node in cluster.nodes:
            allow_plugins(node, public)
            allow_templates(node)
            node.settings["exec.users"] = "root,nobody"
            node.systemctl = Systemctl(node)
        cluster.exchange = public
        with cluster:
            yield cluster


@pytest.fixture
def gate(cluster):
    gate = Gate(cluster.exchange)
    yield gate
    gate.open()


@pytest.fixture(autouse=True)
def _all_nodes_work(cluster):
    yield
    for node in cluster.nodes:
        if not node.running:
            node.start()
    for row in cluster.output("template_list"):
        cluster.output("template_remove", name=row["name"])
    cluster.output("node_resume", nid=[11, 12, 13])
    cluster.output("node_wait_ready", nids=[11, 12, 13])


def start_command(cluster, gate, **params):
    """Each run adds a line to a file, which `runs` counts."""
    script = f"echo >>{gate.path}.runs; flock --shared 3 3<{gate.path}"
    return cluster.start("command_run", params, argv=shell(script), timeout_s=HELD_TIMEOUT_S)


def runs(gate):
    with contextlib.suppress(FileNotFoundError):
        return len(gate.path.with_suffix(".runs").read_text())
    return 0


def nodes_with_commands(cluster, job):
    return [command["node"] for command in cluster.client.info(job)["commands"]]


def assert_skipped_13(cluster, job):
    ended = cluster.result(job).check()
    assert list(ended.output) == ["11", "12"]
    assert sum(SKIPPED in warning for warning in ended.warnings) == 1, ended.warnings
    assert 13 not in nodes_with_commands(cluster, job)


def take_13_offline(cluster):
    cluster.output("master_change", nids=11)
    cluster.node(13).kill9()
    cluster.output("node_wait_offline", nids=13)


def test_a_rolling_command_skips_the_node(cluster, gate):
    job = start_command(cluster, gate, batch=1)
    wait_for("n11 runs", lambda: runs(gate))
    cluster.output("node_suspend", nid=13)
    gate.open()
    assert_skipped_13(cluster, job)
    assert runs(gate) == 2


def test_a_skipped_node_is_no_failure_that_stops_the_later_ones(cluster, gate):
    job = start_command(cluster, gate, batch=1, stop_after_failures=1)
    wait_for("n11 runs", lambda: runs(gate))
    cluster.output("node_suspend", nid=12)
    gate.open()
    assert list(cluster.result(job).check().output) == ["11", "13"]


def test_a_plugin_skips_the_node(cluster, gate):
    patch = {"kind": "act", "script": 'flock --shared 3 3<"$1"', "timeout_s": HELD_TIMEOUT_S}
    install(cluster, "os", patch=patch | {"run": ["patch", "{gate}"], "params": [{"name": "gate"}]})
    job = cluster.start("os_patch", gate.params, batch=1)
    wait_for("n11 runs", lambda: nodes_with_commands(cluster, job))
    cluster.output("node_suspend", nid=13)
    gate.open()
    assert_skipped_13(cluster, job)


def test_a_begun_restart_is_verified_and_the_next_node_is_skipped(cluster):
    first, _, last = (node.systemctl for node in cluster.nodes)
    with holding(first.gate):
        params = {"service": UNIT, "batch": 1, "settle_s": 1, "timeout_s": HELD_TIMEOUT_S}
        job = cluster.start("service_restart", params)
        wait_for("n11 restarts", first.verbs)
        cluster.output("node_suspend", nid=[11, 13])
    assert_skipped_13(cluster, job)
    assert (first.verbs(), last.verbs()) == (["restart", "show", "show"], [])


def test_a_running_command_ends_as_usual(cluster, gate):
    job = start_command(cluster, gate)
    wait_for("all nodes run", lambda: runs(gate) == 3)
    cluster.output("node_suspend", nid=13)
    gate.open()
    ended = cluster.result(job).check()
    assert results(ended) == ["ok"] * 3 and not ended.warnings


def test_a_node_that_is_resumed_before_its_turn_runs_the_command(cluster, gate):
    job = start_command(cluster, gate, batch=1)
    wait_for("n11 runs", lambda: runs(gate))
    cluster.output("node_suspend", nid=13)
    cluster.output("node_resume", nid=13)
    gate.open()
    assert not cluster.result(job).check().warnings and runs(gate) == 3


@pytest.mark.parametrize("how", ["handover", pytest.param("death", marks=pytest.mark.long)])
def test_the_next_master_keeps_a_skip_although_the_node_was_resumed(cluster, gate, how):
    cluster.output("master_change", nids=11)
    second = Gate(cluster.exchange)
    log = f"{gate.path}.runs"
    script = f"if [ -e {log} ]; then at={second.path}; else at={gate.path}; fi"
    script += f"; echo >>{log}; flock --shared 3 3<$at"
    with contextlib.ExitStack() as stack:
        stack.callback(second.open)
        job = cluster.start("command_run", argv=shell(script), batch=1, timeout_s=HELD_TIMEOUT_S)
        wait_for("n11 runs", lambda: runs(gate))
        cluster.output("node_suspend", nid=12)
        gate.open()
        wait_for("the next node runs", lambda: runs(gate) == 2)
        cluster.output("node_resume", nid=12)
        if how == "death":
            cluster.node(11).kill9()
            cluster.master()
        else:
            cluster.output("master_change", nids=12)
    ended = cluster.result(job).check()
    assert list(ended.output) == ["11", "13"] and runs(gate) == 2
    assert "node 12 is suspended" in str(ended.warnings)


def test_the_next_master_skips_the_node(cluster, gate):
    cluster.output("master_change", nids=11)
    job = start_command(cluster, gate, batch=1)
    wait_for("n11 runs", lambda: runs(gate))
    cluster.output("node_suspend", nid=13)
    cluster.output("master_change", nids=12)
    gate.open()
    assert_skipped_13(cluster, job)


def test_a_suspension_ends_the_wait_for_an_offline_node(cluster, gate):
    take_13_offline(cluster)
    gate.open()
    job, alone = start_command(cluster, gate), start_command(cluster, gate, nodes=13)
    for each in (job, alone):
        wait_for("it waits", lambda each=each: "offline" in str(cluster.client.info(each)))
    wait_for("the others have run", lambda: runs(gate) == 2)
    cluster.output("node_suspend", nid=13)
    assert_skipped_13(cluster, job)
    failed = cluster.result(alone)
    assert failed.name == "FAILED" and "node 13 is suspended" in failed.description


def test_a_job_says_that_it_waits_for_an_offline_node(cluster, gate):
    take_13_offline(cluster)
    job, words = start_command(cluster, gate, nodes=13), "n13, which is offline"
    waiting = wait_for("it waits", lambda: cluster.client.info(job).get("waiting"))
    assert waiting == {"cause": "node", "node": 13, "name": "n13", "text": words}
    for form in ("table", "yaml"):
        assert words in cluster.cli("show", job, "-o", form, check=False).stdout
    wait_for_answer(cluster.client, job, words)
    assert words in cluster.cli("what-happened", job).stdout

    cluster.node(13).start()
    wait_for("the command runs", lambda: runs(gate))
    wait_for("it waits no more", lambda: "waiting" not in cluster.client.info(job))
    gate.open()
    cluster.result(job).check()


@pytest.fixture
def site(cluster):
    """A template whose `check` waits for a gate, and whose value `bad` fails on n13."""
    site = Template(cluster, f"t{next(_numbers)}")
    check = shell(f"while [ -e {site.base}.gate ]; do touch {site.base}.held; sleep 0.05; done")
    verify = shell(f"[ {{node}} != n13 ] || ! grep bad {site.base}.conf")
    site.install(check=check, verify=verify, timeout_s=HELD_TIMEOUT_S)
    return site


def roll_out(site, value, held_at, suspended):
    with holding(site.path(held_at, "gate")):
        site.change(value)
        wait_for("the check", site.path(held_at, "held").exists)
        job = next(iter(site.cluster.client.history(name="template_apply", limit=1)))["job"]
        site.cluster.output("node_suspend", nid=suspended)
    return site.cluster.result(job)


def test_a_rollout_leaves_the_node_out_until_it_is_resumed(cluster, site):
    ended = roll_out(site, "two", held_at=11, suspended=13).check()
    assert results(ended) == ["changed", "changed", "not_run"]
    assert "suspended, and left out" in str(ended.warnings)
    assert site.texts() == ["two", "two", "one"]
    cluster.output("node_resume", nid=13)
    site.wait_until_loaded("two")


def test_a_failed_rollout_restores_a_suspended_node(site):
    ended = roll_out(site, "bad", held_at=12, suspended=11)
    assert (ended.name, results(ended)) == ("FAILED", ["restored", "restored", "failed"])
    assert site.texts("loaded") == ["one"] * 3
