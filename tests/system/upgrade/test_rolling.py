"""A running cluster of the last release is upgraded by hand, as `operating.md` says.

TIEBEAM_OLDER names the release's `tiebeamd`, beside which its `tiebeam` lies. The tests of the
step to feature level 20 begin with dd872d7, which TIEBEAM_DD872D7 names.
"""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import tiebeam

from forensics.commands import copy_folder, run, save_checkpoint, verify
from lab.cluster import PATIENCE, Cluster, program, wait_for
from lab.databases import Writers, open_site
from lab.nginx import allow_templates, results
from lab.slapd import open_slapd
from lab.templates import Template
from sign_on.logins import status

pytestmark = [pytest.mark.long, pytest.mark.released]


class ConfigWriter:
    """Sets one new key after another. No call may fail, because the client repeats it safely."""

    def __init__(self, cluster, path):
        self.client = cluster.connect()
        self.path = path
        self.acknowledged = {}
        self._stop = threading.Event()

    def __enter__(self):
        self._pool = ThreadPoolExecutor(1)
        self._task = self._pool.submit(self._write)
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()
        self._task.result()

    def _write(self):
        while not self._stop.wait(0.1):
            number = len(self.acknowledged)
            change = {"path": f"{self.path}/k{number}", "value": number}
            self.client.exec("config_set", change, timeout=PATIENCE)
            self.acknowledged[f"k{number}"] = number

    def wait_for_commit(self):
        # The next acknowledgement may be that of a call which is already under way.
        count = len(self.acknowledged) + 2
        wait_for("a change", lambda: self._task.done() or len(self.acknowledged) >= count)
        assert not self._task.done(), self._task.exception()


@pytest.fixture
def site(older, tmp_path_factory):
    def install(site, _):
        for node in site.nodes:
            node.program = older

    with open_site(tmp_path_factory.mktemp("c"), prepare=install) as site:
        yield site


def level(cluster):
    return cluster.output("cluster_info")["feature_level"]


def runs(node, tiebeamd):
    return Path(f"/proc/{node.process.pid}/exe").samefile(tiebeamd)


def version(tiebeamd):
    return run([tiebeamd, "--version"]).stdout.split()[1]


def wait_for_versions(cluster):
    """Waits until `tiebeam status` shows the version that each node runs, and returns them."""
    running = {str(node.id): version(node.program) for node in cluster.nodes}

    def shown():
        return json.loads(cluster.cli("--json", "status").stdout)["cluster"]["versions"]

    # A new master learns the versions from the members' next reports.
    wait_for(f"the versions {running}", lambda: shown() == running)
    return set(running.values())


def wait_for_commits(writers):
    for writer in writers:
        writer.wait_for_commit()


def upgrade(cluster, node, environment, writers):
    assert node.stop() == 0, node.log_tail()
    wait_for_commits(writers)
    node.program = program("tiebeamd")
    node.environment |= environment
    node.start()
    cluster.cli("exec", "node_wait_ready", "nids:", f"[{node.id}]")
    wait_for_commits(writers)


def lead(database, node, writers):
    """Makes a node the master, and then the database's primary."""
    database.cluster.output("master_change", nids=[node.id])
    assert database.cluster.master() is node
    if database.wait_complete()[0] is not node:
        database.exec("db_switchover", to=node.name).check()
    assert database.wait_complete()[0] is node
    wait_for_commits(writers)


# This build may have the release's feature level. In the second case the level always rises.
@pytest.mark.parametrize("environment", [{}, {"TIEBEAM_NEXT_LEVEL": 1}], ids=["this", "next"])
def test_a_rolling_upgrade_loses_nothing(site, older, environment, make_cluster, tmp_path):
    cluster = site.cluster
    last, *others = site.nodes
    old_level = level(cluster)
    new_level = level(make_cluster()) + ("TIEBEAM_NEXT_LEVEL" in environment)
    old_version, new_version = version(older), version(program("tiebeamd"))
    assert old_version != new_version
    database = site.create()
    known = tmp_path / "known.json"
    save_checkpoint(cluster, known)

    with (
        Writers(database) as sql,
        ConfigWriter(cluster, "app/a") as first,
        ConfigWriter(cluster, "app/b") as second,
    ):
        writers = [sql, first, second]
        lead(database, last, writers)
        for node in others:
            upgrade(cluster, node, environment, writers)
            assert runs(node, program("tiebeamd"))
            lead(database, node, writers)
            assert runs(last, older)
            assert wait_for_versions(cluster) == {old_version, new_version}
            lead(database, last, writers)
            assert wait_for_versions(cluster) == {old_version, new_version}
            assert level(cluster) == old_level
        upgrade(cluster, last, environment, writers)
        wait_for("the level of this build", lambda: level(cluster) == new_level)
        assert wait_for_versions(cluster) == {new_version}
        lead(database, others[0], writers)

    assert not sql.lost()
    newest = save_checkpoint(cluster, tmp_path / "newest.json")
    for node in site.nodes:
        # Only the master answers, so each node shows its own copy in turn.
        cluster.output("master_change", nids=[node.id])
        for writer in (first, second):
            assert cluster.client.config_get(writer.path) == writer.acknowledged
        report = cluster.output("history_verify")
        assert report["ok"] and report["complete"], report
        verify(copy_folder(node, tmp_path / node.name, newest), known)
    old_client = older.with_name("tiebeam")
    run([old_client, "exec", "node_wait_ready", "nids:", "all"], cluster.cli_environment())
    print(f"{len(sql.acknowledged)} commits, level {old_level} to {new_level}")


@pytest.mark.older_release
def test_templates_render_alike_until_the_upgrade_ends(dd872d7, tmp_path):
    cluster = Cluster(tmp_path, 3)
    for node in cluster.nodes:
        node.program = dd872d7
        allow_templates(node)
    with cluster:
        right, wrong = Template(cluster, "right"), Template(cluster, "wrong")
        right.set("{{ app.right | tojson }} {{ absent | tojson }} {{ 7 % node.id }}\n")
        wrong.set("{{ 'off' | bool }}{% for n in [1, 2] %}{{ loop.nextitem | d }}{% endfor %}")
        for node in cluster.nodes[1:]:
            upgrade(cluster, node, {}, [])
            for master in (node.id, 11):
                cluster.output("master_change", nids=master)
                right.change(master)
                right.wait_until_loaded(f"{master} null 7\n")
                wrong.apply().check()
                assert wrong.texts() == ["True"] * 3
        upgrade(cluster, cluster.nodes[0], {}, [])
        wait_for("the next level", lambda: level(cluster) >= 20)
        rollout = right.apply().check()
        assert results(rollout) == ["unchanged"] * 3 and "`absent`" in str(rollout.warnings)
        wrong.apply().check()
        assert wrong.texts() == ["False2"] * 3


@pytest.mark.older_release
def test_sign_on_waits_for_the_last_node(dd872d7, tmp_path):
    cluster = Cluster(tmp_path, 3)
    for node in cluster.nodes:
        node.program = dd872d7
    last, *others = cluster.nodes
    with cluster, open_slapd(tmp_path) as slapd:
        name = slapd.person("staff", name="4711")
        for node in others:
            upgrade(cluster, node, {}, [])
        cluster.output("master_change", nids=12)
        with pytest.raises(tiebeam.UnknownJob):
            cluster.output("user_ldap_set", slapd.settings())
        assert status(cluster, name, slapd.password) == 401
        upgrade(cluster, last, {}, [])
        wait_for("the next level", lambda: level(cluster) >= 20)
        cluster.output("user_ldap_set", slapd.settings())
        assert status(cluster, name, slapd.password) == 200
