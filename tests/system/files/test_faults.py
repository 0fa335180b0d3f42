"""Files survive killed nodes, damaged copies, full disks and a restore."""

import contextlib
import shutil
import subprocess

import httpx
import pytest

from lab.buckets import (
    ADMIN,
    add_bucket,
    copy_of,
    file_settings,
    problems,
    put,
    read_or_none,
    request,
    stored,
    temporary_files,
    wait_for_copy,
)
from lab.cluster import PATIENCE, QUICK_ELECTIONS, Node, lacking, program, wait_for
from lab.seeds import dice

# The crash points on the node that takes the upload, and whether the file is listed by then.
STEPS = {
    "upload.batch.after": False,
    "file.store.before": False,
    "upload.store.after": False,
    "upload.majority.after": False,
    "upload.job.after": True,
    "file.copy.before": True,
}
KILLS = [(point, "follower", 2_000_000) for point in STEPS]
KILLS += [pytest.param(point, "master", 2_000_000, marks=pytest.mark.long) for point in STEPS]
# A file up to this size travels inside the request to the other nodes.
KILLS += [(point, "master", 65_536) for point in ("upload.store.after", "upload.job.after")]


@contextlib.contextmanager
def crashing_at(node, point):
    node.environment["TIEBEAM_CRASH_AT"] = point
    node.restart()
    del node.environment["TIEBEAM_CRASH_AT"]
    yield
    assert node.process.wait(PATIENCE) == -9
    node.start()


def follower(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master)


@pytest.mark.parametrize(("point", "role", "size"), KILLS)
def test_a_killed_node_leaves_the_old_file_or_the_new(cluster, bucket, point, role, size):
    path, old, new = f"{bucket}/x", dice().randbytes(size), dice().randbytes(size)
    # The follower's cases begin without a file, and the master's replace one.
    if role == "master":
        put(cluster, cluster.nodes[0], path, old)
    else:
        old = None
    victim = follower(cluster)
    with crashing_at(victim, point):
        if role == "master":
            cluster.output("master_change", nids=victim.id)
        with pytest.raises(httpx.TransportError):
            request(cluster, victim, "PUT", path, content=new)
        assert all(read_or_none(copy_of(node, path)) in (old, new) for node in cluster.nodes)
    expected = new if STEPS[point] else old
    for node in cluster.nodes:
        wait_for_copy(node, path, expected)
        answer = request(cluster, node, "GET", path)
        assert (answer.content if answer.is_success else None) == expected
        wait_for("no temporary file", lambda node=node: not temporary_files(node))
    print(
        f"{point} on the {role}: {'new' if STEPS[point] else 'old' if old else 'absent'} on 3 nodes"
    )


@pytest.mark.long
@pytest.mark.parametrize("point", ["file.store.before", "file.copy.before"])
def test_an_upload_outlives_another_node_even_the_master(cluster, bucket, point):
    content, victim = dice().randbytes(2_000_000), follower(cluster)
    taker = next(node for node in cluster.nodes if node is not victim)
    with crashing_at(victim, point):
        cluster.output("master_change", nids=victim.id)
        put(cluster, taker, f"{bucket}/x", content)
    for node in cluster.nodes:
        wait_for_copy(node, f"{bucket}/x", content)
    assert len(cluster.output("what_happened", about=f"file:{bucket}/x")["rows"]) == 2


@pytest.mark.long
def test_a_node_that_was_off_and_a_late_joiner_get_every_file(make_cluster):
    cluster = make_cluster(3, settings=file_settings)
    add_bucket(cluster, "b")
    files = {f"b/{number % 7}/{number}": dice().randbytes(number * 20_000) for number in range(60)}
    absent = follower(cluster)
    for path in ("b/gone", "b/0", "b/1/1"):
        put(cluster, absent, path, dice().randbytes(20_000))
    absent.kill9()
    for path in ("b/gone", "b/0"):
        cluster.output("file_delete", path=path)
    for path, content in files.items():
        put(cluster, cluster.master(), path, content)
    absent.start()
    joiner = Node(cluster.folder, 14)
    joiner.settings |= file_settings(joiner)
    cluster.nodes.append(joiner)
    cluster.join(joiner)
    for node in (absent, joiner):
        for path, content in files.items():
            wait_for_copy(node, path, content)
            assert stored(node, content).read_bytes() == content
        wait_for_copy(node, "b/gone", None)
    print(f"{absent.name} and {joiner.name} have all {len(files)} files")


@pytest.mark.long
def test_a_node_with_the_last_copy_is_not_removed(make_cluster):
    cluster = make_cluster(3, settings=file_settings)
    add_bucket(cluster, "b")
    keeper, content = follower(cluster), dice().randbytes(1000)
    put(cluster, keeper, "b/x", content)
    keeper.kill9()
    for node in cluster.nodes:
        if node is not keeper:
            stored(node, content).unlink()
            copy_of(node, "b/x").unlink()
    ended = cluster.exec("node_remove", nid=keeper.id)
    assert (ended.name, "files" in ended.description) == ("DECLINED", True), ended


def damage(path):
    with path.open("r+b") as file:
        file.write(b"damage")


def test_damaged_copies_are_replaced(cluster, bucket):
    path, content = f"{bucket}/x", dice().randbytes(900_000)
    first, second, third = cluster.nodes
    put(cluster, first, path, content)
    damage(stored(first, content))
    assert request(cluster, first, "GET", path).content == content
    damage(copy_of(second, path))
    copy_of(second, f"{bucket}/stray").write_text("by hand")
    wait_for_copy(second, path, content)
    wait_for_copy(second, f"{bucket}/stray", None)
    third.stop()
    damage(stored(third, content))
    shutil.rmtree(third.settings["files.folder"])
    third.start()
    wait_for_copy(third, path, content)
    assert all(stored(node, content).read_bytes() == content for node in cluster.nodes)


def test_a_file_that_no_node_has_is_a_problem_until_it_is_uploaded_again(cluster, bucket):
    path, content = f"{bucket}/lost", dice().randbytes(1000)
    put(cluster, cluster.nodes[0], path, content)
    put(cluster, cluster.nodes[0], f"{bucket}/kept", b"kept")
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        stored(node, content).unlink()
        copy_of(node, path).unlink()
    for node in cluster.nodes:
        node.resume()
    master = cluster.master()
    answer = request(cluster, master, "GET", path)
    assert answer.status_code == 503 and "no node that answers has it" in answer.text
    wait_for("the problem", lambda: "on no node that answers: 1" in problems(cluster, master))
    assert "lost" not in problems(cluster, master)
    assert [file["path"] for file in cluster.output("file_list", path=bucket, missing=True)] == [
        path
    ]
    put(cluster, master, path, content)
    wait_for("no problem", lambda: all("files" not in problems(cluster, n) for n in cluster.nodes))


@pytest.mark.long
def test_without_a_majority_reads_go_on_and_writes_are_refused(make_cluster):
    # A download waits a fixed time for a master, which outlasts only the default election timeout.
    cluster = make_cluster(3, settings=lambda node: file_settings(node) | QUICK_ELECTIONS)
    add_bucket(cluster, "b")
    alone, *others = cluster.nodes
    put(cluster, alone, "b/x", b"x")
    for node in others:
        node.kill9()
    assert request(cluster, alone, "GET", "b/x").content == b"x"
    assert request(cluster, alone, "PUT", "b/y", content=b"y").status_code == 503
    for node in others:
        node.start()
    assert request(cluster, alone, "GET", "b").text == "x\n"


@contextlib.contextmanager
def small_disk(folder):
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "none", folder]).returncode:
        lacking("the right to mount a file system")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.mark.long
def test_a_full_disk_refuses_the_upload_and_keeps_nothing(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=lambda node: {"disk.free_bytes_min": "50MiB"})
    add_bucket(cluster, "b")
    small, *others = cluster.nodes
    small.stop()
    with small_disk(tmp_path):
        small.data = shutil.copytree(small.data, tmp_path / "data")
        small.start()
        megabyte = dice().randbytes(1 << 20)
        for content in (megabyte * 160, (megabyte for _ in range(160))):
            answer = request(cluster, small, "PUT", "b/big", content=content)
            assert answer.status_code == 507 and "no room" in answer.text
            assert not list(small.data.glob("images/**/?*.*"))
        print(answer.status_code, answer.text)
        others[1].stop()
        answer = request(cluster, others[0], "PUT", "b/big", content=megabyte * 160)
        assert answer.status_code == 507 and "on n11, the disk is nearly full" in answer.text
        assert not stored(others[0], megabyte * 160).exists()
        put(cluster, small, "b/small", megabyte)
        assert request(cluster, small, "GET", "b").text == "small\n"
        small.stop()


@pytest.mark.long
def test_a_backup_that_lacks_a_file_is_written_and_fails(make_cluster, tiebeamd, tmp_path):
    cluster = make_cluster(settings=file_settings)
    node, lost = cluster.nodes[0], b"lost" * 1000
    add_bucket(cluster, "b")
    put(cluster, node, "b/kept", b"kept")
    put(cluster, node, "b/lost", lost)
    node.stop()
    for copy in node.data.rglob("*"):
        if copy.is_file() and copy.stat().st_size == len(lost):
            copy.unlink()
    passphrase = ["--passphrase-file", cluster.password_file]
    backup = ["backup", "--data", node.data, *passphrase, "--to"]
    ended = tiebeamd(*backup, tmp_path / "backup", check=False)
    assert ended.returncode == 1 and "lacks b/lost," in ended.stderr
    assert not (node.data / "last-backup").exists()
    tiebeamd(*backup, tmp_path / "accepted", "--files=false")
    shutil.rmtree(node.data)
    shutil.rmtree(node.settings["files.folder"])
    node.create("restore", "--from", tmp_path / "backup", *passphrase)
    node.start()
    assert request(cluster, node, "GET", "b/kept").content == b"kept"


@pytest.mark.parametrize("with_files", [True, pytest.param(False, marks=pytest.mark.long)])
def test_backup_and_restore(make_cluster, tmp_path, with_files):
    cluster = make_cluster(settings=file_settings)
    node, content = cluster.nodes[0], dice().randbytes(700_000)
    add_bucket(cluster, "b")
    put(cluster, node, "b/x", content)
    put(cluster, node, "b/same", content)
    assert request(cluster, node, "PUT", "plugins/p.tar", ADMIN, content=b"archive").is_success
    passphrase = ["--passphrase-file", cluster.password_file]
    argv = [program("tiebeamd"), "backup", "--data", node.data, "--to", tmp_path / "backup"]
    argv += passphrase + ["--files=false"] * (not with_files)
    printed = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
    assert ("left out: 2" in printed) != with_files
    node.stop()
    shutil.rmtree(node.data)
    shutil.rmtree(node.settings["files.folder"])
    node.create("restore", "--from", tmp_path / "backup", *passphrase)
    node.start()
    assert request(cluster, node, "GET", "plugins/p.tar", ADMIN).content == b"archive"
    if with_files:
        assert request(cluster, node, "GET", "b/x").content == content
        wait_for_copy(node, "b/same", content)
    else:
        wait_for("the problem", lambda: "on no node that answers: 2" in problems(cluster, node))
