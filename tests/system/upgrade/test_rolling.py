"""A running cluster of the last release is upgraded by hand, as `operating.md` says.

TIEBEAM_OLDER names the release's `tiebeamd`, beside which its `tiebeam` lies. The test of the
step to feature level 20 begins with dd872d7, which TIEBEAM_DD872D7 names.
"""

import json

import pytest

from forensics.commands import copy_folder, run, save_checkpoint, verify
from lab.cluster import Cluster, program, wait_for
from lab.databases import Writers
from lab.nginx import allow_templates, results
from lab.templates import Template
from upgrade.steps import ConfigWriter, lead, level, open_released_site, runs, upgrade, version

pytestmark = [pytest.mark.long, pytest.mark.released]


@pytest.fixture
def site(older, tmp_path_factory):
    with open_released_site(tmp_path_factory.mktemp("c"), older) as site:
        yield site


def wait_for_versions(cluster):
    """Waits until `tiebeam status` shows the version that each node runs, and returns them."""
    running = {str(node.id): version(node.program) for node in cluster.nodes}

    def shown():
        return json.loads(cluster.cli("--json", "status").stdout)["cluster"]["versions"]

    # A new master learns the versions from the members' next reports.
    wait_for(f"the versions {running}", lambda: shown() == running)
    return set(running.values())


# This build may have the release's feature level. In the second case the level always rises.
@pytest.mark.parametrize("environment", [{}, {"TIEBEAM_NEXT_LEVEL": 1}], ids=["this", "next"])
def test_a_rolling_upgrade_refuses_and_loses_nothing(
    site, older, environment, make_cluster, tmp_path
):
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
    changes = len(first.acknowledged) + len(second.acknowledged)
    print(f"{changes} changes, {len(sql.acknowledged)} commits, level {old_level} to {new_level}")


@pytest.mark.older_release
def test_templates_render_alike_under_an_old_master(dd872d7, tmp_path):
    cluster = Cluster(tmp_path, 3)
    for node in cluster.nodes:
        node.program = dd872d7
        allow_templates(node)
    with cluster:
        right, wrong = Template(cluster, "right"), Template(cluster, "wrong")
        right.set("{{ app.right | tojson }} {{ absent | tojson }} {{ 7 % node.id }}\n")
        wrong.set("{{ 'off' | bool }}{% for n in [1, 2] %}{{ loop.nextitem | d }}{% endfor %}")
        for node in cluster.nodes[1:]:
            upgrade(cluster, node)
            cluster.output("master_change", nids=11)
            right.change(node.id)
            right.wait_until_loaded(f"{node.id} null 7\n")
            wrong.apply().check()
            assert wrong.texts() == ["True"] * 3
        upgrade(cluster, cluster.nodes[0])
        wait_for("the next level", lambda: level(cluster) >= 20)
        rollout = right.apply().check()
        assert results(rollout) == ["unchanged"] * 3 and "`absent`" in str(rollout.warnings)
        wrong.apply().check()
        assert wrong.texts() == ["False2"] * 3
