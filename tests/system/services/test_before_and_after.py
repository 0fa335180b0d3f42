"""A change is tried on the nodes before it is made, and its rollouts are awaited."""

import json

import pytest
import tiebeam
from playwright.sync_api import expect

from lab.browser import Profile, launcher, row
from lab.cluster import wait_for
from lab.templates import open_cluster, shell


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(2) as cluster:
        yield cluster


def test_a_dry_run_shows_the_diff_or_error_of_each_node(site, cluster, tmp_path):
    def dry_run(text):
        (tmp_path / "t.yaml").write_text(json.dumps(site.spec(text)))
        return cluster.cli("template", "set", tmp_path / "t.yaml", "--dry-run", check=False)

    site.install("old\n")
    good = dry_run("{{ node.name }}\n")
    assert good.returncode == 0
    assert "-old\n+n11\nnode 12: changed" in good.stdout and "+n12" in good.stdout
    bad = dry_run("{{ 'a' | uper if node.id == 12 }}")
    assert bad.returncode == 1 and "node 11: changed" in bad.stdout
    assert "unknown filter `uper`" in bad.stderr
    assert f"node 12: the template {site.name} would fail" in bad.stderr
    assert site.texts() == ["old\n"] * 2 and not site.row()["stale"]


def test_a_plan_warns_of_a_template_that_would_not_render(site):
    site.change({"port": 80})
    site.install(f"{{{{ app.{site.name}.port }}}}")
    assert not site.change({"port": 81}, dry_run=True).warnings
    warnings = site.change({"prot": 81}, dry_run=True).warnings
    assert str(warnings).count(f"line 1: undefined value `app.{site.name}.port`") == 2


def test_a_lenient_template_only_warns(site):
    text = "{{ app.absent | tojson }}"
    assert "`app.absent`" in site.wait(site.set(text)).description
    assert "`app.absent`" in str(site.wait(site.set(text, strict=False)).check().warnings)
    assert site.texts() == ["null"] * 2


def test_wait_fails_with_the_rollout_also_when_repeated(site, cluster):
    site.install(check=shell("! grep bad {staged}"))
    for value, status in [("two", 0), ("bad", 1), ("bad", 1), ("two", 0), ("two", 0)]:
        ended = cluster.cli("config", "set", f"app/{site.name}", value, "--wait", check=False)
        assert (ended.returncode, site.texts("loaded")) == (status, ["two"] * 2), ended.stderr
        assert ("`check` ended" if status else "rolled out by job") in ended.stderr
    assert site.wait(cluster.client.config_set("app/unread", 1)).check().output == {}


def test_wait_sees_a_failure_after_its_revert(site):
    site.install(check=shell("! grep bad {staged}"))
    good = site.change("two")
    site.wait(good).check()
    bad = site.change("bad", confirm_within_s=3600)
    wait_for("the revert", lambda: site.cluster.client.config_get(f"app/{site.name}") == "two")
    site.apply().check()
    assert not site.wait(site.change("bad again")).ok
    assert (site.wait(good).name, site.wait(bad).name) == ("OK", "FAILED")


def test_a_holder_of_a_permit_learns_only_the_outcome(site, cluster):
    path = f"app/{site.name}"
    foreign = site.install(f"{{{{ hidden if app.{site.name} == 'bad' }}}}")
    client = cluster.user("deploy", "exausers")
    cluster.output("permit_issue", to="deploy", may=["config_set"], paths=path)
    client.wait_for_rollouts(client.config_set(path, "two").job_id)
    (warning,) = client.config_set(path, "bad", dry_run=True).warnings
    with pytest.raises(tiebeam.Failed, match="the rollout") as failed:
        client.wait_for_rollouts(client.config_set(path, "bad").job_id)
    assert "would fail" in warning and "hidden" not in warning + str(failed.value)
    with pytest.raises(tiebeam.Failed, match="there is no job"):
        client.wait_for_rollouts(foreign.job_id)


@pytest.mark.long
def test_the_nodes_that_are_behind_are_named(site, cluster):
    assert "only by `template_apply" in str(site.wait(site.set(auto=False)).check().warnings)
    assert site.row()["stale"] == [11, 12]
    site.apply(nodes=11).check()
    assert site.row()["stale"] == [12]
    site.apply(nodes=12).check()
    assert site.row()["stale"] == []
    change = site.change("two", confirm_within_s=3600)
    site.apply(nodes=12).check()
    assert site.name in str(cluster.exec("config_revert", job_id=change.job_id).warnings)
    assert site.row()["stale"] == [12]
    with launcher() as launch:
        profile = Profile(launch())
        page = profile.open(cluster.master(), "templates")
        expect(row(page, site.name).get_by_text("n12", exact=True)).to_be_visible()
        profile.close()


@pytest.mark.parametrize(
    ("body", "limit"),
    [
        ("{% set n.text = n.text ~ n.text %}", "256 MiB"),
        # On a crowded machine the 30 seconds for rendering are over first.
        pytest.param(
            "{% for a in range(999) %}{% for b in range(99) %}{% endfor %}{% endfor %}",
            "20 million",
            marks=[pytest.mark.long, pytest.mark.timed],
        ),
    ],
)
def test_a_rollout_past_a_limit_names_it(site, body, limit):
    text = "{% set n = namespace(text='x') %}{% for i in range(400) %}" + body + "{% endfor %}"
    assert limit in site.wait(site.set(text)).description
