"""The buckets over HTTP: transfers, rights and refusals."""

import base64
import hashlib
import os
import signal
import socket
import ssl
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.buckets import (
    ADMIN,
    BUCKETFS_PORT,
    READER,
    WRITER,
    add_bucket,
    copy_of,
    put,
    request,
    session,
    temporary_files,
)
from lab.cluster import PASSWORD, PATIENCE, PORT, need, wait_for
from lab.records import wait_for_record
from lab.seeds import dice


def test_a_confirmed_file_is_on_every_node(cluster, bucket):
    for node, size in zip(cluster.nodes * 2, [0, 1, 512 << 10, 3_000_001, 5, 0], strict=True):
        content = dice().randbytes(size)
        put(cluster, node, f"{bucket}/a/b", content)
        for other in cluster.nodes:
            assert copy_of(other, f"{bucket}/a/b").read_bytes() == content
            answer = request(cluster, other, "GET", f"{bucket}/a/b", READER)
            assert answer.content == content
            assert answer.headers["etag"] == f'"{hashlib.sha256(content).hexdigest()}"'
            assert answer.headers["content-type"] == "application/octet-stream"
            assert answer.headers["x-content-type-options"] == "nosniff"
    for _ in range(2):
        assert request(cluster, cluster.nodes[1], "DELETE", f"{bucket}/a/b").status_code == 200
        assert [os.listdir(copy_of(node, bucket)) for node in cluster.nodes] == [[]] * 3


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_curl_uploads_a_file_and_a_pipe(cluster, bucket, tmp_path, version):
    content = dice().randbytes(2_500_000)
    (tmp_path / "model.bin").write_bytes(content)
    curl = [need("curl"), "-fsS", version, "--cacert", cluster.ca_file, "-u", ":".join(WRITER)]
    url = f"{cluster.nodes[2].url}/files/{bucket}"
    options = {"check": True, "timeout": PATIENCE, "capture_output": True}
    subprocess.run([*curl, "-T", tmp_path / "model.bin", f"{url}/"], **options)
    subprocess.run([*curl, "-T", "-", f"{url}/piped"], input=content, **options)
    assert subprocess.run([*curl, url], **options).stdout == b"model.bin\npiped\n"
    assert subprocess.run([*curl, f"{url}/piped"], **options).stdout == content


def test_ranges_and_conditions(cluster, bucket):
    node = cluster.nodes[1]
    put(cluster, node, f"{bucket}/x", b"0123456789")

    def get(method="GET", **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        return request(cluster, node, method, f"{bucket}/x", headers=headers)

    head = get("HEAD")
    assert (head.headers["content-length"], head.content) == ("10", b"")
    etag = head.headers["etag"]
    for headers, status, content in [
        ({"range": "bytes=2-4"}, 206, b"234"),
        ({"range": "bytes=-2"}, 206, b"89"),
        ({"range": "bytes=8-99", "if_range": etag}, 206, b"89"),
        ({"range": "bytes=8-", "if_range": '"older"'}, 200, b"0123456789"),
        ({"range": "bytes=10-"}, 416, b""),
        ({"if_none_match": etag}, 304, b""),
    ]:
        answer = get(**headers)
        assert (answer.status_code, answer.content) == (status, content), headers


def test_who_may_do_what(cluster, bucket):
    add_bucket(cluster, "open", public=True)
    cluster.output("bucket_add", bucket_name="other", public=False, write_password="another")
    for name, group in [("keeper", "exabfsadm"), ("plain", "exausers")]:
        cluster.user(name, group)
    paths = [f"{bucket}/x", "open/x", "plugins/x"]
    for path in paths:
        cluster.output("file_put", path=path, content="text")
    # Each cell has the statuses of a download, a listing, an upload and a deletion.
    out, reads, writes, denied = [401] * 4, [200, 200, 403, 403], [200] * 4, [403] * 4
    anybody = [200, 200, 401, 401]
    table = [
        (None, out, anybody, out),
        (("w", "another"), out, anybody, out),
        (("w", READER[1]), out, anybody, out),
        (READER, reads, reads, out),
        (WRITER, writes, writes, out),
        (("plain", PASSWORD), denied, reads, denied),
        (("keeper", PASSWORD), writes, writes, denied),
        (ADMIN, writes, writes, writes),
    ]

    def statuses(auth, path):
        calls = [("GET", path), ("GET", path[:-2]), ("PUT", f"{path}y"), ("DELETE", f"{path}y")]
        # Wrong passwords are delayed, so the calls run at once.
        with ThreadPoolExecutor(4) as pool:
            answers = pool.map(lambda call: request(cluster, cluster.nodes[1], *call, auth), calls)
        return [answer.status_code for answer in answers]

    for auth, *expected in table:
        assert [statuses(auth, path) for path in paths] == expected, auth
    with session(cluster) as http:
        call = {"jsonrpc": "2.0", "id": 1, "method": "job_list"}
        for user in ("w", f"bucket:{bucket}"):
            assert http.post(cluster.master().url, json=call, auth=(user, WRITER[1])).is_error
    with pytest.raises(tiebeam.Forbidden):
        cluster.connect("keeper").exec("file_list", {"path": "plugins"})
    assert request(cluster, cluster.nodes[0], "GET", "", None).status_code == 401
    assert "plugins" not in request(cluster, cluster.nodes[0], "GET", "", ADMIN).text


def test_a_changed_password_and_privacy_count_at_once(cluster, bucket):
    put(cluster, cluster.nodes[0], f"{bucket}/x", b"x")
    for public, mode in [(True, 0o755), (False, 0o750)]:
        cluster.output("bucket_modify", bucket_name=bucket, public=public, write_password="")
        for node in cluster.nodes:
            assert request(cluster, node, "PUT", f"{bucket}/x").status_code == 401
            assert request(cluster, node, "GET", f"{bucket}/x", None).is_success == public
            folder = copy_of(node, bucket)
            wait_for("the mode", lambda f=folder, m=mode: stat.S_IMODE(f.stat().st_mode) == m)


def test_each_refusal_has_its_status_and_leaves_nothing(cluster, bucket):
    node = cluster.nodes[1]
    put(cluster, node, f"{bucket}/a/b", b"x")
    before = [sorted(os.listdir(each.data / "images")) for each in cluster.nodes]
    for path, status, words in [
        (bucket, 400, "BUCKET/PATH"),
        (f"{bucket}/", 400, "no `/` at its end"),
        (f"{bucket}/../x", 400, "`..`"),
        (f"{bucket}/%2e%2e%2Fx", 400, "`..`"),
        (f"{bucket}/x%0Ay", 400, "control characters"),
        (f"{bucket}/%ff", 400, "UTF-8"),
        (f"{bucket}/why?", 400, "%3F"),
        (f"{bucket}/{'x' * 256}", 400, "255 bytes"),
        (f"{bucket}{'/abc' * 256}", 400, "1024 bytes"),
        ("nowhere/x", 404, "bucket_add"),
        (f"{bucket}/a", 409, "a/b is in the way"),
        (f"{bucket}/a/b/c", 409, "a/b is in the way"),
    ]:
        answer = request(cluster, node, "PUT", path, ADMIN, content=b"y" * 6_000_000)
        assert (answer.status_code, words in answer.text) == (status, True), (path, answer.text)
        print(status, answer.text.strip())
    with start_upload(
        cluster, node, f"{bucket}/big", (16 << 30) + 1, "Expect: 100-continue"
    ) as tls:
        assert tls.recv(1000).startswith(b"HTTP/1.1 413")
    with start_upload(cluster, node, f"{bucket}/cut", 2_000_000) as tls:
        tls.sendall(b"z" * 1_500_000)
        wait_for("the upload has begun", lambda: temporary_files(node))
    wait_for("the temporary file is gone", lambda: not temporary_files(node))
    assert [sorted(os.listdir(each.data / "images")) for each in cluster.nodes] == before
    assert request(cluster, node, "GET", bucket).text == "a/b\n"
    assert request(cluster, node, "GET", f"{bucket}/cut").status_code == 404


def start_upload(cluster, node, path, length, *headers):
    plain = socket.create_connection((node.host, PORT), PATIENCE)
    context = ssl.create_default_context(cafile=cluster.ca_file)
    tls = context.wrap_socket(plain, server_hostname=node.host)
    login = base64.b64encode(":".join(WRITER).encode()).decode()
    head = [f"PUT /files/{path} HTTP/1.1", f"Host: {node.host}", f"Content-Length: {length}"]
    tls.sendall("\r\n".join([*head, f"Authorization: Basic {login}", *headers, "", ""]).encode())
    return tls


def test_racing_uploads_end_in_one_whole_file(cluster, bucket):
    contents = [bytes([number]) * 700_000 for number in range(12)]
    nodes = cluster.nodes * 4
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(lambda node, data: put(cluster, node, f"{bucket}/x", data), nodes, contents))
    winner = request(cluster, nodes[0], "GET", f"{bucket}/x").content
    assert winner in contents
    assert all(copy_of(node, f"{bucket}/x").read_bytes() == winner for node in cluster.nodes)


def test_the_history_has_each_upload_and_no_secret(cluster, bucket):
    put(cluster, cluster.nodes[2], f"{bucket}/x", b"12345")
    cluster.output("file_put", path=f"{bucket}/note", content="marker-in-a-text")
    job = cluster.output("file_get", path=f"{bucket}/x")["job"]
    record = cluster.client.info(wait_for_record(cluster, job))
    assert (record["name"], record["user"]) == ("file_put", f"bucket:{bucket}")
    assert record["parameters"]["sha256"] == hashlib.sha256(b"12345").hexdigest()
    rows = cluster.output("what_happened", about=f"file:{bucket}/x")["rows"]
    assert [row["who"] for row in rows] == ["admin", f"bucket:{bucket}"]
    history = repr(list(cluster.client.history())) + repr(cluster.client.config_get(""))
    for secret in (READER[1], WRITER[1], "marker-in-a-text"):
        assert secret not in history + "".join(node.log() for node in cluster.nodes)
    with pytest.raises(tiebeam.InvalidParameter, match="sha256|bytes"):
        cluster.exec("file_put", record["parameters"])


def test_a_bucket_with_files_needs_force(cluster, bucket):
    put(cluster, cluster.nodes[0], f"{bucket}/x", b"x")
    declined = cluster.exec("bucket_delete", bucket_name=bucket)
    assert declined.name == "DECLINED" and "force" in declined.description
    cluster.output("bucket_delete", bucket_name=bucket, force=True)
    wait_for("no folder", lambda: not any(copy_of(n, bucket).exists() for n in cluster.nodes))
    add_bucket(cluster, bucket)
    assert cluster.output("file_list", path=bucket) == []


def test_port_and_folder_follow_a_reload(make_cluster):
    cluster = make_cluster()
    node = cluster.nodes[0]
    add_bucket(cluster, "b", public=True)
    put(cluster, node, "b/x", b"x")
    with (node.data / "tiebeamd.yaml").open("a") as settings:
        settings.write(
            f"files: {{listen: '{node.host}:{BUCKETFS_PORT}', folder: {node.folder}/f}}\n"
        )
    node.process.send_signal(signal.SIGHUP)
    wait_for("the copy", (node.folder / "f/buckets/b/x").exists)
    wait_for("the end of the reload", lambda: "needs_restart=" in node.log())
    with session(cluster) as http:
        assert http.get(f"https://{node.host}:{BUCKETFS_PORT}/b/x").content == b"x"
        assert http.post(f"https://{node.host}:{BUCKETFS_PORT}/rpc2").status_code == 405


def test_a_failed_precondition_keeps_the_file(cluster, bucket):
    def send(method, headers, content=b"", node=0):
        options = {"headers": headers, "content": content}
        return request(cluster, cluster.nodes[node % 3], method, f"{bucket}/a", **options)

    assert send("PUT", {"If-Match": "*"}).status_code == 412
    with ThreadPoolExecutor(6) as pool:
        racers = pool.map(lambda n: send("PUT", {"If-None-Match": "*"}, b"%d" % n, n), range(6))
        statuses = [answer.status_code for answer in racers]
    assert sorted(statuses) == [200] + [412] * 5
    tag = send("GET", {}).headers["etag"]
    for method in ("PUT", "DELETE"):
        for headers in ({"If-Match": '"0"'}, {"If-Match": f"W/{tag}"}, {"If-None-Match": tag}):
            assert send(method, headers).status_code == 412
    assert send("GET", {}).content == b"%d" % statuses.index(200)
    assert send("PUT", {"If-Match": f'"0", {tag}'}, b"new").status_code == 200
    assert cluster.exec("file_delete", path=f"{bucket}/a", if_match=tag).name == "CONFLICT"


def test_jrpc_is_another_name_for_rest(cluster):
    params = {"bucketfs_name": "bfsdefault", "bucket_name": "java", "public": True}
    body = {"method": "job_exec", "job": "bucket_add", "params": {"params": params}}
    with session(cluster) as http:
        answer = http.post(f"{cluster.master().url}/jrpc", json=body, auth=ADMIN)
    assert answer.json()["result_code"] == 0
