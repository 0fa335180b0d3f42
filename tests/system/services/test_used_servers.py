"""Templates meet files, users and services that are there already, and are taken back."""

import json
import os
import struct
import subprocess

import pytest
import tiebeam

from lab.buckets import problems
from lab.cluster import need, wait_for
from lab.templates import Template, open_cluster, shell

ACL_NAME = "system.posix_acl_access"
# user::rw- user:4711:r-- group::--- mask::r-- other::---
ENTRIES = [(1, 6, -1), (2, 4, 4711), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in ENTRIES)
PRIVATE = (4000, 4001, 0o640, {ACL_NAME: ACL, "trusted.site": b"kept"})


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(3, need("systemd-analyze")) as cluster:
        yield cluster


def write_private(path, text):
    path.write_text(text)
    os.chown(path, *PRIVATE[:2])
    for name, value in PRIVATE[3].items():
        os.setxattr(path, name, value)


def access(path):
    found = path.stat()
    attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
    return found.st_uid, found.st_gid, found.st_mode & 0o7777, attributes


def mark_secret(site, value):
    site.cluster.output("config_delete", path=f"app/{site.name}")
    site.cluster.output("config_schema_set", path=f"app/{site.name}", schema={"secret": True})
    site.change(value)


def test_a_file_keeps_what_the_template_does_not_name(site):
    write_private(site.path(), "one")
    site.install(check=shell(f"! grep bad {site.base}.conf"), nodes=11)
    for value, text in [("two", "two"), ("bad", "two"), ("three", "three")]:
        assert site.wait(site.change(value)).ok == (value == text)
        assert (site.text(), access(site.path())) == (text, PRIVATE)
    site.path().chmod(0o666)
    assert "changed by somebody else" in site.apply().description
    site.apply(force=True).check()
    assert access(site.path()) == PRIVATE
    site.path().unlink()
    site.apply().check()
    assert (site.text(), access(site.path())) == ("three", PRIVATE)


def test_numeric_ids_replace_only_what_they_name(site):
    write_private(site.path(), "one")
    planned = site.set(file={"owner": "4002"}, dry_run=True)
    assert "4000:4001 0640 → 4002:4001 0640" in planned.plan["rollout"]["11"]["diff"]
    site.install(file={"group": "4003"})
    assert [access(site.path(n))[:3] for n in (11, 12)] == [(4000, 4003, 0o640), (0, 4003, 0o644)]


def test_a_secret_inherits_nothing_and_output_stays_on_the_node(site, cluster):
    mark_secret(site, "Tr0ub4dor&3")
    write_private(site.path(), "old")
    text = f"{{{{ app.{site.name} | tojson }}}}"
    site.set(text, auto=False, verify=shell(f"cat {site.base}.conf; exit 3"))
    failed = site.apply(force=True)
    log = cluster.nodes[0].data / f"template-output/{site.name}.verify.log"
    assert "exit status 3" in failed.description and str(log) in failed.description
    assert "Tr0ub4dor" in log.read_text() and access(log)[2] == 0o600
    assert (site.text(), access(site.path())) == ("old", PRIVATE)
    site.set(text, auto=False)
    site.apply(force=True).check()
    assert access(site.path()) == (0, 0, 0o600, {})
    site.set("public", auto=False, check=shell(f"diff {site.base}.conf {{staged}}"))
    for job in (failed, site.apply()):
        assert "Tr0ub4dor" not in json.dumps(cluster.client.info(job.job_id))


@pytest.mark.long
def test_a_revert_takes_a_new_template_back(site, cluster):
    write_private(site.path(12), "original")
    preview = site.set(dry_run=True).plan["rollout"]["12"]
    assert "other content" in preview["error"] and "4000:4001 0640" in preview["diff"]
    change = site.set(auto=False, confirm_within_s=3600)
    site.apply(force=True).check()
    site.path(13).write_text("edited")
    reverted = site.revert(change).check()
    assert site.texts() == [None, "original", "edited"]
    assert site.texts("loaded") == ["", "original", "one"]
    assert access(site.path(12)) == PRIVATE
    kept = (cluster.nodes[0].data / "replaced-files").glob(f"*-{site.name}.conf")
    assert [path.read_text() for path in kept] == ["one"]
    assert f"{site.path(13)} stays" in str(reverted.warnings)


@pytest.mark.long
def test_a_revert_takes_back_a_file_and_a_node_that_were_gained(site):
    site.install(nodes=11)
    change = site.install(nodes=[11, 12], endings=["conf", "more.conf"], confirm_within_s=3600)
    assert site.texts("loaded") == ["oneone", "oneone", None]
    site.revert(change).check()
    assert site.texts("loaded") == ["one", "", None]


@pytest.mark.long
def test_a_revert_reaches_a_node_that_was_off(site, cluster):
    change = site.install(confirm_within_s=3600)
    cluster.node(13).stop()
    assert "has not reached node 13" in str(site.revert(change).check().warnings)
    wait_for("the problem", lambda: "has not ended on n13" in problems(cluster, cluster.master()))
    cluster.node(13).start()
    site.wait_until_loaded("")
    wait_for("no problem", lambda: site.name not in problems(cluster, cluster.master()))


def test_a_failed_reload_does_not_bring_a_reverted_file_back(site, cluster):
    change = site.install(reload=shell(f"cat {site.base}.conf"), confirm_within_s=3600)
    assert "`reload`" in site.revert(change).description
    assert site.texts() == [None] * 3
    wait_for("the problem", lambda: site.name in problems(cluster, cluster.master()))
    cluster.output("template_remove", name=site.name)
    wait_for("no problem", lambda: site.name not in problems(cluster, cluster.master()))


@pytest.mark.long
def test_later_tries_of_a_template_whose_revert_failed(site, cluster):
    site.revert(site.install(reload=shell(f"cat {site.base}.conf"), confirm_within_s=3600))
    with pytest.raises(tiebeam.InvalidParameter, match="has yet to take"):
        site.set(name="other")
    failing = site.set(check=shell("false"), auto=False, confirm_within_s=3600)
    assert (site.apply().name, site.texts()) == ("FAILED", [None] * 3)
    site.revert(failing).check()
    site.revert(site.install(reload=shell(f"cat {site.base}.conf"), confirm_within_s=3600))
    site.revert(site.install(confirm_within_s=3600)).check()
    assert site.texts() == [None] * 3


def test_a_lost_file_stays_although_its_service_is_down(site):
    site.install(nodes=11, reload=shell(f"! test -e {site.base}.down"))
    site.path().rename(site.path(ending="down"))
    assert (site.apply().name, site.text()) == ("FAILED", "one")


def test_output_stays_on_the_node_if_a_sibling_has_a_secret(site, cluster):
    mark_secret(site, "hunter2")
    site.install(reload=shell("true"))
    sibling = Template(cluster, "public")
    change = sibling.set(reload=shell("true"), check=shell(f"cat {site.base}.conf; false"))
    assert sibling.wait(change).description.endswith("public.check.log")


def test_the_revert_of_a_refused_template_leaves_no_problem(site, cluster):
    files = {f"{cluster.folder}/outside": {"text": "x"}}
    assert not site.wait(site.set(files=files, reload=["/bin/true"], confirm_within_s=3600)).ok
    wait_for("the revert", lambda: not cluster.output("template_list"))
    wait_for("the end", lambda: site.name not in problems(cluster, cluster.master()))


def test_a_file_from_before_the_change_stays(site, cluster):
    site.install()
    cluster.output("template_remove", name=site.name)
    site.revert(site.install(confirm_within_s=3600)).check()
    assert site.texts() == ["one"] * 3


def test_undo_restores_a_template_and_its_files(site, cluster):
    first = site.install("good")
    renamed = site.install("bad", endings=["new.conf"])
    assert f"{site.base}.conf leaves the template" in str(renamed.warnings)
    assert cluster.exec("config_undo", revision=first.revision).name == "CONFLICT"
    cluster.cli("config", "undo", renamed.job_id, "--yes", "--wait")
    assert site.texts("loaded") == ["good"] * 3
    added = cluster.exec("schedule_add", name="s", cron="@yearly", job="node_list").job_id
    ended = cluster.cli("config", "undo", added, "-y", check=False)
    assert ended.returncode == 1 and "use the jobs of the group sched" in ended.stderr


@pytest.mark.long
def test_a_node_that_starts_without_its_file_gets_it(site, cluster):
    site.install()
    cluster.node(13).stop()
    site.path(13).unlink()
    cluster.node(13).start()
    wait_for("the file", lambda: site.text(13) == "one")


@pytest.mark.long
def test_a_former_node_drops_its_record(site, cluster):
    site.install()
    site.install(nodes=11)
    record = cluster.node(12).data / f"templates/{site.name}/record.json"
    wait_for("it has no files", lambda: not json.loads(record.read_text())["own"])
    assert site.text(12) == "one"
    site.install("back")
    assert site.text(12) == "back"


@pytest.mark.long
def test_templates_with_one_reload_take_turns(site, cluster):
    down = cluster.folder / "down"
    both = {"reload": shell(f"mkdir {down} && sleep 0.3 && rmdir {down}"), "reads": ["app/shop"]}
    for template in (site, Template(cluster, "sibling")):
        template.install("{{ app.shop | default(0) }}", **both)
    assert len(site.wait(cluster.client.config_set("app/shop", 1)).check().output) == 2


@pytest.mark.long
@pytest.mark.parametrize("has_secret", [False, True])
def test_a_started_service_survives_its_log_lines(site, has_secret):
    if has_secret:
        mark_secret(site, "hunter2")
    wait = f"timeout 90 sh -c 'until [ -e {site.base}.gate ]; do sleep 0.1; done'"
    site.install(nodes=11, reload=shell(f"({wait}; seq 99999 && touch {site.base}.alive) &"))
    site.path(ending="gate").touch()
    wait_for("the service has logged", site.path(ending="alive").exists)


def test_commands_get_the_groups_and_home_of_their_user(site):
    script = 'echo "$(id -G) $HOME"'
    expected = subprocess.check_output([need("runuser"), "-u", "postgres", "--", *shell(script)])
    assert len(expected.split()) > 2, "postgres has a second group"
    failed = site.wait(site.set(user="postgres", check=shell(f"{script} >/dev/stderr; false")))
    assert failed.description.endswith(expected.decode().strip())


@pytest.mark.long
def test_a_staged_unit_keeps_its_suffix(site):
    check = [need("systemd-analyze"), "verify", "{staged}"]
    site.install("[Service]\nExecStart=/bin/true\n", endings=["service"], check=check, nodes=11)
    site.install(check=shell(f"test -f {{staged}} && ! ls $(dirname {{staged}})/*{site.name}.conf"))
