"""Exasol's `exasol-bucketfs`, unmodified, and `tiebeam bucket`."""

import io
import json
import os
import subprocess

import exasol.bucketfs as bfs
import pytest

from lab.buckets import BUCKETFS_PORT, READER, WRITER, copy_of
from lab.cluster import PATIENCE, program
from lab.records import wait_for_record
from lab.seeds import dice
from lab.shell import Shell

NAMES = ["plain.txt", "größe/Übung ä.bin", "日本/モデル"]


def service_url(cluster):
    return f"https://{cluster.nodes[1].host}:{BUCKETFS_PORT}"


def test_exasols_package_lists_uploads_downloads_and_deletes(cluster, bucket):
    login = {bucket: {"username": "w", "password": WRITER[1]}}
    service = bfs.Service(service_url(cluster), login, verify=str(cluster.ca_file))
    assert bucket in list(service)
    remote = service[bucket]
    content = dice().randbytes(1_500_000)
    sources = [
        content,
        io.BytesIO(content),
        (content[at:][:9999] for at in range(0, 1_500_000, 9999)),
    ]
    for name, source in zip(NAMES, sources, strict=True):
        remote.upload(name, source)
        assert bfs.as_bytes(remote.download(name)) == content
        assert copy_of(cluster.nodes[2], f"{bucket}/{name}").read_bytes() == content
    assert remote.files == set(NAMES)
    print("listed:", sorted(remote.files))
    for name in NAMES:
        remote.delete(name)
    assert remote.files == set()
    with pytest.raises(bfs.BucketFsError):
        bfs.as_bytes(remote.download(NAMES[1]))
    info = cluster.output("bucketfs_info", bucketfs_name=cluster.output("bucketfs_list")[0])
    assert info["https_port"] == BUCKETFS_PORT
    assert info["buckets"][bucket] == {"name": bucket, "public": False}


def test_exasols_paths_and_its_reader(cluster, bucket):
    def root(login):
        user, password = login
        options = {
            "url": service_url(cluster),
            "bucket_name": bucket,
            "verify": str(cluster.ca_file),
        }
        return bfs.path.build_path(backend="onprem", username=user, password=password, **options)

    (root(WRITER) / "ä/b/c.txt").write(b"text")
    assert [each.name for each in (root(READER) / "ä").iterdir()] == ["b"]
    assert bfs.as_bytes((root(READER) / "ä/b/c.txt").read()) == b"text"
    with pytest.raises(bfs.BucketFsError) as refusal:
        (root(READER) / "other").write(b"x" * 8_000_000)
    assert refusal.value.__cause__.response.status_code == 403
    (root(WRITER) / "ä").rmdir(recursive=True)
    assert not (root(READER) / "ä").exists()


def test_the_command_line(cluster, bucket, tmp_path):
    content = dice().randbytes(1_200_000)
    name = "größe 5% #1?.bin"
    (tmp_path / name).write_bytes(content)
    assert (
        cluster.cli("bucket", "put", tmp_path / name, bucket).stdout == f"{bucket}/{name}: 1 MiB\n"
    )
    cluster.cli("bucket", "put", "-", f"{bucket}/dir/piped", stdin="from a pipe")
    assert cluster.cli("bucket", "get", f"{bucket}/dir/piped", "-").stdout == "from a pipe"
    (tmp_path / "out").mkdir()
    cluster.cli("bucket", "get", f"{bucket}/{name}", tmp_path / "out")
    assert (tmp_path / "out" / name).read_bytes() == content
    files = json.loads(cluster.cli("-j", "bucket", "ls", bucket).stdout)
    assert [(file["path"], file["bytes"]) for file in files] == [
        (f"{bucket}/dir/piped", 11),
        (f"{bucket}/{name}", len(content)),
    ]
    assert bucket in cluster.cli("bucket", "ls").stdout
    cluster.cli("bucket", "rm", f"{bucket}/{name}")
    for arguments, status, words in [
        (["rm", f"{bucket}/{name}"], 1, "there is no file"),
        (["get", f"{bucket}/{name}", tmp_path / name], 1, "there is no file"),
        (["get", bucket, tmp_path / name], 2, "BUCKET/PATH"),
        (["put", tmp_path / name, f"{bucket}/dir"], 1, "in the way"),
        (["put", tmp_path / name, "nowhere"], 1, "there is no bucket"),
        (["put", tmp_path / "out", bucket], 2, "is a directory"),
        (["put", tmp_path / "absent", bucket], 2, "No such file"),
        (["ls", "nowhere"], 2, "no bucket"),
    ]:
        ended = cluster.cli("bucket", *arguments, check=False)
        assert (ended.returncode, words in ended.stderr) == (status, True), (
            arguments,
            ended.stderr,
        )
    assert (tmp_path / name).read_bytes() == content
    assert sorted(os.listdir(tmp_path)) == [name, "out"]


def test_an_upload_has_its_reason(cluster, bucket, tmp_path):
    def recorded(name):
        job = cluster.output("file_get", path=f"{bucket}/{name}")["job"]
        return cluster.client.info(wait_for_record(cluster, job)).get("reason")

    reason = "größer & 5% #1?\na+b=c"
    (tmp_path / "file").write_text("x")
    cluster.cli("bucket", "put", tmp_path / "file", bucket, "--reason", reason)
    cluster.cli("bucket", "put", "-", f"{bucket}/piped", "--reason", reason, stdin="x")
    cluster.client.upload(b"x", f"{bucket}/python", reason=reason)
    cluster.client.upload(b"x", f"{bucket}/a?reason=b")
    names = ["file", "piped", "python", "a?reason=b"]
    assert [recorded(name) for name in names] == [reason, reason, reason, None]
    for wrong, why in [("ä" * 35_000, "4096 bytes"), ("\x1b[2J", "control characters")]:
        line = ["bucket", "put", tmp_path / "file", f"{bucket}/long", "--reason", wrong]
        assert why in cluster.cli(*line, check=False).stderr
    assert f"{bucket}/long" not in cluster.cli("bucket", "ls", bucket).stdout


def test_the_socket_takes_uploads(cluster, bucket):
    if os.geteuid() != 0:
        pytest.skip("only root is a user of the cluster on its socket")
    argv = [program("tiebeam"), "--socket", cluster.nodes[1].socket, "bucket"]
    options = {"check": True, "timeout": PATIENCE, "capture_output": True}
    subprocess.run([*argv, "put", "-", f"{bucket}/x"], input=b"x" * 900_000, **options)
    assert subprocess.run([*argv, "get", f"{bucket}/x", "-"], **options).stdout == b"x" * 900_000


def test_a_terminal_shows_a_progress_bar(cluster, bucket, tmp_path):
    (tmp_path / "big").write_bytes(dice().randbytes(30 << 20))
    terminal = Shell(cluster.cli_environment(), terminal=True)
    assert terminal(f"bucket put {tmp_path}/big {bucket}") == f"{bucket}/big: 30 MiB\n"
    assert b"of 30.00 MiB" in terminal.printed
