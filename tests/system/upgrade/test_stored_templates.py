"""A template of release 9cf14916 keeps that release's Jinja until it is set again."""

import pytest

from lab.cluster import Cluster, wait_for
from lab.nginx import allow_templates, results
from lab.templates import Template, shell
from upgrade.steps import upgrade

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
TEXT = "proxy={{ none }}\n{{ 'a\n' | indent(2) -}}\n{% if true %}{{ app.kept }}{% endif %}\n"


def test_a_stored_template_keeps_its_bytes(level_20, make_cluster, tmp_path_factory, tmp_path):
    level = make_cluster().output("cluster_info")["feature_level"]
    cluster = Cluster(tmp_path_factory.mktemp("c"), 3)
    for node in cluster.nodes:
        node.program = level_20
        allow_templates(node)
    with cluster:
        site = Template(cluster, "kept")
        reload = shell(f"printf x >>{site.base}.reloads")
        site.install(TEXT, reload=reload)

        def assert_untouched():
            assert results(site.apply().check()) == ["unchanged"] * 3
            assert site.texts() == ["proxy=None\naone"] * 3
            assert site.texts("reloads") == ["x"] * 3

        exports = [cluster.cli("cluster", "export").stdout]
        first, *others = cluster.nodes
        for node in others:
            upgrade(cluster, node)
            cluster.output("master_change", nids=[first.id])
            assert_untouched()
        upgrade(cluster, first)
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] == level)
        cluster.output("node_wait_ready", nids="all")
        assert_untouched()

        exports.append(cluster.cli("cluster", "export").stdout)
        for export in exports:
            (tmp_path / "cluster.yaml").write_text(export)
            cluster.cli("cluster", "diff", tmp_path)
            cluster.cli("cluster", "apply", tmp_path, "--yes", "--wait")
            assert_untouched()

        site.wait(site.change("two")).check()
        assert site.texts() == ["proxy=None\natwo"] * 3
        change = site.install("# new\n" + TEXT, reload=reload, confirm_within_s=600)
        assert site.texts() == ["# new\nproxy=\na\ntwo\n"] * 3
        site.revert(change).check()
        assert site.texts() == ["proxy=None\natwo"] * 3
