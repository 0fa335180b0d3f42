"""The cost of a large upload, of many small ones, and of 100,000 files at a start.

tests/system/run files/test_speed.py -m bench -n 0 -s
"""

import base64
import contextlib
import http.client
import os
import re
import ssl
import statistics
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from lab.buckets import WRITER, add_bucket, file_settings
from lab.cluster import QUICK_ELECTIONS, Cluster, need
from lab.folders import disk_folder

pytestmark = [pytest.mark.bench, pytest.mark.timeout(3600)]
CLIENTS = 8


@pytest.fixture
def folder():
    with disk_folder() as folder:
        yield folder


@pytest.fixture
def make_cluster(folder):
    def settings(node):
        return file_settings(node) | QUICK_ELECTIONS

    with contextlib.ExitStack() as stack:
        yield lambda size: stack.enter_context(Cluster(folder, size, settings))


def seconds(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def memory_mb(node, field):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s+(\d+)", status)[1]) * 1024 / 1e6


def test_one_gibibyte(make_cluster, folder):
    cluster = make_cluster(3)
    add_bucket(cluster, "b")
    source = folder / "source"
    curl = [need("curl"), "-fsS", "--cacert", cluster.ca_file, "-u", ":".join(WRITER), "-T", source]
    by_hand = "for n in 1 2 3; do cp source copy$n; sha256sum copy$n; sync copy$n; done >/dev/null"
    ratios = []
    for node in cluster.nodes:
        subprocess.run("head -c 1G /dev/urandom >source; rm -f copy?; sync", shell=True, cwd=folder)
        hand = seconds(lambda: subprocess.run(by_hand, shell=True, check=True, cwd=folder))
        for each in cluster.nodes:
            # Writing 5 resets the peak of the resident memory.
            Path(f"/proc/{each.process.pid}/clear_refs").write_text("5")
        before = [memory_mb(each, "VmRSS") for each in cluster.nodes]
        argv = [*curl, f"{node.url}/files/b/big"]
        upload = seconds(lambda argv=argv: subprocess.run(argv, check=True))
        added = [
            memory_mb(each, "VmHWM") - was for each, was in zip(cluster.nodes, before, strict=True)
        ]
        ratios.append(upload / hand)
        print(
            f"upload {upload:.1f} s, by hand {hand:.1f} s, memory added {max(added):.0f} MB at most"
        )
    print(f"median ratio {statistics.median(ratios):.2f}")


def put_small_files(address, ca_file, numbers):
    connection = http.client.HTTPSConnection(
        address, context=ssl.create_default_context(cafile=ca_file)
    )
    login = {"Authorization": "Basic " + base64.b64encode(":".join(WRITER).encode()).decode()}
    for number in numbers:
        connection.request(
            "PUT", f"/files/b/models/{number % 100}/part-{number}.bin", os.urandom(1024), login
        )
        answer = connection.getresponse()
        assert (answer.status, answer.read()) == (200, b"")


def put_in_parallel(cluster, count):
    addresses = [cluster.nodes[at % len(cluster.nodes)].address for at in range(CLIENTS)]
    shares = [range(at, count, CLIENTS) for at in range(CLIENTS)]
    with ProcessPoolExecutor(CLIENTS) as pool:
        list(pool.map(put_small_files, addresses, [cluster.ca_file] * CLIENTS, shares))


def sync_like_three_nodes(folder, number):
    """Each node syncs the stored file, its directory, and the copy."""
    directory = os.open(folder, os.O_RDONLY)
    for at in range(6):
        with open(folder / f"{number}.{at}", "wb", buffering=0) as file:
            file.write(os.urandom(1024))
            os.fsync(file.fileno())
        if at % 2:
            os.fsync(directory)
    os.close(directory)


def test_small_files(make_cluster, folder):
    with ProcessPoolExecutor(CLIENTS) as pool:
        took = seconds(lambda: list(pool.map(sync_like_three_nodes, [folder] * 1000, range(1000))))
    print(f"the syncs alone allow {1000 / took:.0f} files a second")
    cluster = make_cluster(3)
    add_bucket(cluster, "b")
    print(f"{3000 / seconds(lambda: put_in_parallel(cluster, 3000)):.0f} files of 1 KiB a second")


def test_a_start_with_100_000_files(make_cluster):
    """Both sides have the same history and request ids, so the difference is that of the files."""
    cluster = make_cluster(1)
    node = cluster.nodes[0]
    add_bucket(cluster, "b")
    put_in_parallel(cluster, 100_000)

    def measure_start():
        # Recorded changes push the node to a new snapshot, so that the start replays few entries.
        snapshots = sorted(os.listdir(node.data / "snapshots"))
        while sorted(os.listdir(node.data / "snapshots")) == snapshots:
            cluster.client.config_set("app/filler", os.urandom(30_000).hex())
        starts = []
        for _ in range(3):
            node.stop()
            took = seconds(node.start)
            time.sleep(20)
            starts.append((took, memory_mb(node, "RssAnon")))
        return [statistics.median(column) for column in zip(*starts, strict=True)]

    with_files = measure_start()
    cluster.output("bucket_delete", bucket_name="b", force=True)
    without = measure_start()
    print(f"start with 100,000 files: {with_files[0]:.2f} s, {with_files[1]:.0f} MB")
    print(f"start without them: {without[0]:.2f} s, {without[1]:.0f} MB")
