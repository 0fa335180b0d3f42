"""Values on a real node: previews without a record, whole floats, and what a person reads."""

import json
import re
import time
from pathlib import Path

import pytest
import tiebeam

from lab.answers import ask
from lab.cluster import Cluster, program, wait_for
from lab.folders import files_with
from lab.records import wait_for_record
from lab.releases import daemon_of
from lab.shell import Shell
from lab.templates import Template, open_cluster

PASSWORD = "Zq7vK2xW9pLm4Rt8"
VAULT = {"properties": {"pw": {"secret": True}}, "required": ["pw"]}
FLOATS = {"count": 2, "limits": [50.0, 99.5, 7], "ratio": 1.0}
UNRECORDED = {"dry_run": True, "volatile": True}


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture(scope="module")
def holder(cluster):
    client = cluster.user("holder", "exausers")
    may = [f"config_{job}" for job in ("get", "set", "merge", "delete", "undo")]
    cluster.output("permit_issue", to="holder", may=may, paths=["app/own", "app/teams/own"])
    return client


@pytest.fixture
def shell(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Shell(cluster.cli_environment() | {"TMPDIR": str(tmp_path)}, terminal=True)


@pytest.fixture
def older():
    """The `tiebeamd` of the last release below feature level 22."""
    return daemon_of("TIEBEAM_6808C253")


def assert_stored(cluster, path, value):
    """Python takes 1.0 for 1, and their JSON differs."""
    assert json.dumps(cluster.client.config_get(path)) == json.dumps(value)


def archived(cluster, result):
    wait_for_record(cluster, result.job_id)
    return result


def make_vault(cluster, path):
    cluster.output("config_schema_set", path=path, schema=VAULT)
    return cluster.client.config_set(path, {"port": 80, "pw": "right"})


def check_that_a_declined_password_is_nowhere(cluster, shell):
    site = Template(cluster, "leak")
    site.change({"WORD": "unset"})
    site.install("{{ app.leak.WORD }}", check=["/bin/sh", "-c", "true"])
    names = ["DB_PASS", "ES_PASS", "SECRET_KEY_BASE", "AWS_SECRET_ACCESS_KEY"]
    Path("likely.json").write_text(json.dumps(dict.fromkeys(names, PASSWORD)))
    said = shell("config import likely.json --path app/leak", status=2, typed="n\n")
    # The guess misses this key, so the preview has its value.
    Path("missed.json").write_text(json.dumps({"WORD": PASSWORD}))
    assert PASSWORD in shell("config import missed.json --path app/leak", status=1, typed="n\n")
    for file in ("likely.json", "missed.json"):
        shell(f"config import {file} --path app/leak", status=2)
    editor = f"/bin/sed -i s/unset/{PASSWORD}/"
    assert PASSWORD in shell("config edit app/leak", status=1, typed="n\n", EDITOR=editor)
    # A later, recorded dry run shows that the search finds what a node keeps.
    archived(cluster, site.change({"WORD": PASSWORD[::-1]}, dry_run=True))
    wait_for("the recorded word", lambda: all(files_with(n, PASSWORD[::-1]) for n in cluster.nodes))
    assert not [file for node in cluster.nodes for file in files_with(node, PASSWORD)]
    assert PASSWORD not in cluster.cli("history", "export").stdout
    assert all(f"app/leak/{name}" in said for name in names) and PASSWORD not in said, said


def test_no_file_has_the_password_of_a_declined_import_or_edit(cluster, shell):
    check_that_a_declined_password_is_nowhere(cluster, shell)


@pytest.mark.long
def test_no_file_of_three_nodes_has_a_declined_password(shell):
    with open_cluster(3) as cluster:
        follower = next(node for node in cluster.nodes if node is not cluster.master())
        shell.variables |= cluster.cli_environment() | {"TIEBEAM_URL": follower.url}
        check_that_a_declined_password_is_nowhere(cluster, shell)


def test_a_preview_without_a_record_needs_the_rights_of_the_call(admin, holder):
    admin.config_set("app/own", {"a": 1})
    value = {"value": {"a": 2}}
    for job, more in {"config_set": value, "config_merge": value, "config_delete": {}}.items():
        preview = holder.exec(job, {"path": "app/own"} | more, **UNRECORDED)
        assert preview.plan["diff"]
        with pytest.raises(tiebeam.Forbidden):
            holder.exec(job, {"path": "app/other"} | more, **UNRECORDED)
        with pytest.raises(tiebeam.TiebeamError, match="plan"):
            holder.exec(job, plan=preview.job_id)
    assert admin.config_get("app/own") == {"a": 1}
    with pytest.raises(tiebeam.InvalidParameter, match="volatile"):
        admin.exec("user_delete", {"username": "holder"}, **UNRECORDED)


def test_a_preview_without_a_record_confirms_no_guess(cluster, admin):
    make_vault(cluster, "app/guess")
    answers = set()
    for guess in ("right", "wrong"):
        preview = admin.config_merge("app/guess", {"pw": guess}, **UNRECORDED)
        [change] = preview.plan["diff"]
        assert change["old"] != change["value"]
        answers.add(re.sub(r"sha256:\w+", "", str([preview.plan, preview.warnings])))
    assert len(answers) == 1


def test_an_import_of_the_same_secret_has_nothing_to_change(cluster, admin, shell):
    make_vault(cluster, "app/same")
    Path("same.yaml").write_text("{port: 80, pw: right}")
    for flag in ("", "--wait"):
        assert "nothing to change" in shell(f"config import same.yaml --path app/same {flag}")
    Path("same.yaml").write_text("{port: 80, pw: other}")
    assert "other" not in shell("config import same.yaml --path app/same", typed="y\n")
    assert admin.config_get("app/same/pw", reveal=True) == "other"


@pytest.mark.parametrize("way", ["undo", "rollback"])
def test_a_deleted_value_returns_only_with_the_secret_that_it_requires(cluster, admin, shell, way):
    path = f"app/lost-{way}"
    before = make_vault(cluster, path).revision
    assert "warning" not in shell(f"config delete {path}", typed="y\n")
    line = f"config {way} {before + 1 if way == 'undo' else before} --yes"
    assert "`pw` is missing" in shell(f"{line} --secrets=false", status=1)
    shell(line)
    assert admin.config_get(path, reveal=True) == {"port": 80, "pw": "right"}


def test_a_holder_undoes_a_first_key_and_later_ones_stay(cluster, admin, holder):
    first = holder.config_set("app/teams/own/a", 1)
    admin.config_set("app/teams/other", 2)
    holder.exec("config_undo", {"revision": first.revision})
    assert_stored(cluster, "app/teams", {"other": 2})


def test_a_holder_imports_edits_and_deletes_without_the_log(cluster, holder, shell):
    holder.config_set("app/own", {"a": 1})
    shell.variables |= cluster.cli_environment("holder")
    Path("more.yaml").write_text("b: 2")
    shell("config import more.yaml --path app/own", typed="y\n")
    shell("config edit app/own", typed="y\n", EDITOR="/bin/sed -i s/2/3/")
    shell("config delete app/own/a --yes")
    assert_stored(cluster, "app/own", {"b": 3})
    Path("editor").write_text(f"echo 'c: 4' >>$1; '{program('tiebeam')}' config set app/own/b 5")
    said = shell("config edit app/own", status=1, typed="y\n", EDITOR="/bin/sh editor")
    assert "was changed while the editor was open" in said
    assert_stored(cluster, "app/own", {"b": 5})


def test_a_denial_names_its_job_and_the_permit(cluster, holder):
    for verb, hint in {"get": "covers only app/own", "log": "lacks config_log"}.items():
        said = cluster.cli("config", verb, "app/other", user="holder", check=False).stderr
        assert f"(job config_{verb})" in said and hint in said


@pytest.mark.parametrize(
    ("old", "new", "sides"),
    [
        (False, "false", ["false", '"false"']),
        ("db1", "db1 ", ["db1", '"db1 "']),
        (1, 1.0, ["1", "1.0"]),
    ],
)
def test_the_sides_of_a_change_look_different(cluster, admin, shell, old, new, sides):
    admin.config_set("app/sides", old)
    arrow = " → ".join(sides)
    assert arrow in shell(f"config set app/sides '{json.dumps(new)}' --dry-run")
    job = archived(cluster, admin.config_set("app/sides", new)).job_id
    assert f"from {sides[0]} to {sides[1]}" in ask(admin, "app/sides")["answers"][0]
    for line in ("config diff", f"show {job}", "what-happened app/sides"):
        assert arrow in shell(line), line
    assert arrow in cluster.output("config_log", path="app/sides", values=True)[0]["summary"]


@pytest.mark.parametrize("job", ["config_undo", "config_rollback", "config_revert"])
def test_a_float_comes_back(cluster, admin, job):
    admin.config_set("app/back", FLOATS)
    options = {"confirm_within_s": 3600} if job == "config_revert" else {}
    for path, value in {"app/back": "gone", "app/back/ratio": 1, "app/back/count": 2.0}.items():
        change = archived(cluster, admin.config_set(path, value, **options))
        assert_stored(cluster, path, value)
        params = {
            "config_undo": {"revision": change.revision},
            "config_rollback": {"revision": change.revision - 1},
            "config_revert": {"job_id": change.job_id},
        }
        admin.exec(job, params[job])
        assert_stored(cluster, "app/back", FLOATS)


def test_a_float_outlasts_a_plan_the_queue_and_a_schedule(cluster, admin):
    admin.config_set("app/late", {"leaf": 1})
    for path, value in {"app/late/map": FLOATS, "app/late/leaf": 1.0}.items():
        cluster.cli("apply", archived(cluster, admin.config_set(path, value, dry_run=True)).job_id)
        assert_stored(cluster, path, value)
    soon = time.strftime("%FT%TZ", time.gmtime(time.time() + 2))
    params = {"path": "app/late/queued", "value": FLOATS}
    queued = admin.start("config_set", params, not_before=soon)
    params = {"path": "app/late/due", "value": FLOATS}
    cluster.output("schedule_add", name="due", cron="* * * * * *", job="config_set", params=params)
    wait_for("the schedule's run", lambda: "due" in admin.config_get("app/late"))
    cluster.output("schedule_remove", name="due")
    cluster.result(queued).check()
    assert_stored(cluster, "app/late/queued", FLOATS)
    assert_stored(cluster, "app/late/due", FLOATS)


def test_a_new_type_reaches_the_files(cluster):
    site = Template(cluster, "weight")
    site.install()
    published = cluster.nodes[0].data / "config/cluster.yaml"
    for value in (1.0, 1, 1.0):
        site.wait(site.change(value)).check()
        assert site.text() == str(value)
        wait_for("cluster.yaml", lambda it=value: f"weight: {it}\n" in published.read_text())


def bury_floats(cluster):
    """Returns a change from `FLOATS` to 3.0, which lies before a full copy of the configuration."""
    cluster.client.config_set("app/buried", {"changed": FLOATS, "kept": FLOATS})
    change = cluster.client.config_set("app/buried/changed", 3.0)
    for number in range(1100):
        last = cluster.client.config_set("app/counter", number)
    archived(cluster, last)
    return change


@pytest.mark.long
def test_a_float_comes_back_after_1100_revisions_and_a_restart(make_cluster):
    cluster = make_cluster()
    change = bury_floats(cluster)
    cluster.nodes[0].restart()
    cluster.output("config_undo", revision=change.revision)
    assert_stored(cluster, "app/buried/changed", FLOATS)
    cluster.client.config_delete("app/buried")
    cluster.output("config_rollback", revision=change.revision)
    assert_stored(cluster, "app/buried", {"changed": 3.0, "kept": FLOATS})


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_an_older_client_verifies_records_with_floats(older, make_cluster, monkeypatch):
    cluster = make_cluster()
    bury_floats(cluster)
    archived(cluster, cluster.client.config_set("app/buried/changed", 3))
    bundle = cluster.folder / "bundle"
    bundle.write_text(text := cluster.cli("history", "export", "--bundle").stdout)
    assert '"whole-floats"' in text and '"whole_floats"' in text
    cluster.cli("verify", bundle)
    monkeypatch.setenv("TIEBEAM_BIN_DIR", str(older))
    print(cluster.cli("verify", bundle).stdout)


@pytest.fixture
def old_cluster(older, tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("c"))
    cluster.nodes[0].program = older
    with cluster:
        yield cluster


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_records_from_before_the_upgrade_change_no_type(old_cluster):
    admin, [node] = old_cluster.client, old_cluster.nodes
    first, _, last = (admin.config_set("app/ratio", value) for value in (1.0, 2.5, 1.0))
    plan = archived(old_cluster, admin.config_set("app/ratio", 1.0, dry_run=True))
    node.program = program("tiebeamd")
    node.restart()
    wait_for("the new level", lambda: old_cluster.output("cluster_info")["feature_level"] > 21)
    admin.exec("config_set", plan=plan.job_id)
    admin.exec("config_rollback", {"revision": first.revision, "path": "app"})
    assert_stored(old_cluster, "app/ratio", 1.0)
    admin.exec("config_undo", {"revision": last.revision})
    assert_stored(old_cluster, "app/ratio", 2.5)
