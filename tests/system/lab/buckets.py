"""Clusters with buckets, and HTTP requests for their files."""

import hashlib
import os
import ssl

import httpx

from lab.cluster import PASSWORD, PATIENCE, wait_for

BUCKETFS_PORT = 2581
READER = ("r", "read-Pässword")
WRITER = ("w", "write-password")
ADMIN = ("admin", PASSWORD)


def file_settings(node):
    return {"files.folder": node.folder / "cache", "files.listen": f"{node.host}:{BUCKETFS_PORT}"}


def add_bucket(cluster, name, public=False):
    passwords = {"read_password": READER[1], "write_password": WRITER[1]}
    cluster.output("bucket_add", bucket_name=name, public=public, **passwords)


def session(cluster):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    return httpx.Client(verify=tls, trust_env=False, timeout=PATIENCE)


def request(cluster, node, method, path, auth=WRITER, **options):
    """`path` is sent as it is, so that dots and escapes reach the daemon."""
    target = {"target": f"/files/{path}".encode()}
    with session(cluster) as http:
        return http.request(method, node.url, auth=auth, extensions=target, **options)


def put(cluster, node, path, content):
    answer = request(cluster, node, "PUT", path, content=content)
    assert answer.status_code == 200, answer.text


def copy_of(node, path):
    return node.settings["files.folder"] / "buckets" / path


def stored(node, content):
    return node.data / "images" / hashlib.sha256(content).hexdigest()


def read_or_none(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def wait_for_copy(node, path, content):
    wait_for(f"{path} on {node.name}", lambda: read_or_none(copy_of(node, path)) == content)


def temporary_files(node):
    folders = [node.data / "images/incoming", copy_of(node, ".incoming")]
    return [name for folder in folders if folder.exists() for name in os.listdir(folder)]


def problems(cluster, node):
    with session(cluster) as http:
        return " ".join(http.get(f"{node.url}/health/ready").json()["problems"])
