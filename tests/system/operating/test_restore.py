"""New data directories on machines that are in use: `init`, `join`, `restore` and `recover`."""

import shlex
import shutil
import subprocess

import pytest

from lab.buckets import add_bucket, copy_of, file_settings, problems, put, request, wait_for_copy
from lab.cluster import PATIENCE, Node, wait_for
from lab.plugins import install
from lab.restore import back_up
from lab.templates import Template, open_cluster


def join_again(cluster, node):
    node.close()
    shutil.rmtree(node.data)
    cluster.join(node)


@pytest.mark.long
def test_a_restore_keeps_the_last_copies_of_files(make_cluster, tiebeamd):
    cluster = make_cluster(settings=file_settings)
    [node] = cluster.nodes
    add_bucket(cluster, "models")
    for path in ("models/same", "models/changed"):
        put(cluster, node, path, path.encode())
    restore = back_up(cluster, tiebeamd, "--files=false")
    add_bucket(cluster, "later")
    newer = {"models/changed": b"1", "models/a/new": b"2", "later/new": b"3"}
    for path, content in newer.items():
        put(cluster, node, path, content)
    # The disk with the copies comes back only after the first start.
    node.kill9()
    disk = node.settings["files.folder"].rename(node.folder / "unmounted")
    restore()
    wait_for("lost files", lambda: "on no node that answers: 2" in problems(cluster, node))
    node.kill9()
    shutil.rmtree(node.settings["files.folder"])
    disk.rename(node.settings["files.folder"])
    node.start()
    aside = node.settings["files.folder"] / "set-aside"
    wait_for("a problem", lambda: str(aside) in problems(cluster, node))
    wait_for("it is back", lambda: request(cluster, node, "GET", "models/same").is_success)
    # From now on the copies are this node's own.
    copy_of(node, "models/foreign").touch()
    node.restart()
    wait_for_copy(node, "models/foreign", None)
    [folder] = aside.iterdir()
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert {str(path.relative_to(folder)): path.read_bytes() for path in files} == newer
    assert aside.stat().st_mode & 0o077 == 0
    shutil.rmtree(aside)
    wait_for("its end", lambda: str(aside) not in problems(cluster, node))


def test_a_restore_lists_what_is_left_to_do(make_cluster, tiebeamd):
    cluster = make_cluster()
    permit = {"to": "admin", "may": ["config_get"], "paths": ["app/it's"], "reveal": True}
    cluster.output("permit_issue", permit, ttl_s=86400)
    for name in ("resume", "pause", "remove", "idle"):
        cluster.output("schedule_add", name=name, cron="@yearly", job="node_list")
    cluster.output("schedule_pause", name="idle")
    cluster.client.config_set("app/shop", 1)
    change = cluster.client.config_set("app/risky", 1, confirm_within_s=3600)
    freeze = {"name": "sale", "paths": ["app/shop"], "for_s": 3600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter sale")
    printed = back_up(cluster, tiebeamd)()
    assert "tiebeam cluster freeze remove sale\n" in printed
    assert f"tiebeam confirm {change.job_id}\n" in printed and "idle" not in printed
    command = printed.split("permit 1 has ended: tiebeam ")[1].splitlines()[0]
    cluster.cli(*shlex.split(command))
    [issued] = cluster.output("permit_list")
    assert issued | permit == issued and issued["until"]
    for done, name in enumerate(("resume", "pause", "remove")):
        assert f"schedule_resume name: {name}\n" in printed
        assert f"a restore has paused: {3 - done}." in problems(cluster, cluster.nodes[0])
        cluster.output(f"schedule_{name}", name=name)
    assert "paused" not in problems(cluster, cluster.nodes[0])


@pytest.mark.long
def test_a_recovery_holds_rollouts_and_keeps_labels(tiebeamd):
    with open_cluster(2) as cluster:
        first, second = cluster.nodes
        cluster.output("node_label", nid=12, set={"role": "web"})
        both, web = Template(cluster, "both"), Template(cluster, "web")
        both.install()
        web.install(nodes="role=web")
        for node in cluster.nodes:
            node.kill9()
        both.path().unlink()
        tiebeamd("recover", "--data", first.data, "--only-voter", "--cluster", "test")
        first.start()
        assert "the template web selects no node" in problems(cluster, first)
        assert both.wait(both.change("two")).output["both"]["result"] == "not_run"
        web.apply().check()
        assert "the template web is held" in problems(cluster, first)
        rollout = {"job": "template_apply", "params": {"name": "both"}}
        cluster.output("schedule_add", rollout, name="s", cron="* * * * * *")
        wait_for("a declined run", lambda: "last run of a schedule" in problems(cluster, first))
        cluster.output("schedule_remove", name="s")
        join_again(cluster, second)
        assert web.row()["nodes"] == [12]
        web.apply().check()
        assert both.texts() == [None, "one"]
        both.apply(nodes=[11]).check()
        assert both.apply().name == "FAILED"
        assert "the template both is held" in problems(cluster, first)
        both.apply(force=True).check()
        both.wait(both.change("three")).check()
        assert both.texts() == ["three"] * 2 and "is held" not in problems(cluster, first)


@pytest.mark.long
def test_a_new_node_is_not_ready_before_its_join_has_ended(make_cluster):
    cluster = make_cluster()
    for node_id in (12, 13, 14):
        node = Node(cluster.folder, node_id)
        cluster.nodes.append(node)
        token = cluster.output("node_token", role="learner")["token"]
        node.create("join", "--master", cluster.master().address, "--token", "-", stdin=token)
        node.start(wait=False)
        wait_for("it is ready", lambda node=node: node.status("/health/ready") == 200, pause=0)
        assert cluster.client.exec("node_state", volatile=True).output[str(node_id)] == "online"


@pytest.mark.long
def test_a_new_node_that_cannot_take_the_files_stops_no_other():
    with open_cluster(2) as cluster:
        first, second = cluster.nodes
        site = Template(cluster, "site")
        site.install()
        cluster.output("node_remove", nid=12)
        site.wait(site.change("two")).check()
        join_again(cluster, second)
        wait_for("a problem", lambda: "n12 cannot take the files" in problems(cluster, first))
        waited = site.wait(site.change("three")).check()
        assert "exists with other content" in str(waited.warnings)
        assert site.texts() == ["three", "one"]
        assert site.apply().name == "FAILED"
        site.apply(force=True).check()
        assert "cannot take" not in problems(cluster, first)
        site.path(12).write_text("by hand")
        assert site.wait(site.change("four")).name == "FAILED"


def test_init_takes_a_new_volume_and_can_be_repeated(tmp_path, tiebeamd):
    node = Node(tmp_path, 11)
    node.data.mkdir()
    node.data.chmod(0o755)
    # The limit kills `init` when it makes the log, after the keys.
    init = [node.program, "init", "--data", node.data, "--listen", node.address]
    init += ["--node-id", "11", "--name", "n11", "--cluster", "test"]
    assert subprocess.call(["prlimit", "--fsize=65536", *init], timeout=PATIENCE) != 0
    assert (node.data / "keys/ca.crt").exists()
    tiebeamd(*init[1:])
    try:
        node.start()
    finally:
        node.close()
    (node.data / "creating").touch()
    (node.data / "identity").unlink()
    assert "destroys nothing" in tiebeamd(*init[1:], check=False).stderr


@pytest.mark.long
def test_a_plugin_whose_archive_is_lost_is_a_problem(make_cluster):
    cluster = make_cluster()
    [node] = cluster.nodes
    install(cluster, "lost", job={"script": "true"})
    for archive in (node.data / "images").glob("?" * 64):
        archive.unlink()
    wait_for("a problem", lambda: "plug-ins that are on no node" in problems(cluster, node))
