"""What befalls a member's machine: a full disk, a new address, a revert, a wrong clock."""

import contextlib
import gzip
import http.client
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import PATIENCE, PORT, Cluster, Node, lacking, need, own_address, program, wait_for
from lab.neighbour import certificate, printed_by, serving
from lab.seeds import dice
from lab.shell import Shell

HALTED = 70


def need_root(why):
    if os.geteuid():
        lacking(f"root, {why}")


def health(node):
    """What a node says of itself. The unix socket needs neither a certificate nor a master."""
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(PATIENCE)
        try:
            connection.sock.connect(str(node.socket))
            connection.request("GET", "/health/ready")
            return json.load(connection.getresponse())
        except (OSError, http.client.HTTPException):
            assert node.running, node.log_tail()
            return {}


def problem(node, word):
    """The node's own problems that have this word."""
    return "\n".join(text for text in health(node).get("problems", []) if word in text)


def followers(cluster):
    master = cluster.master()
    return [node for node in cluster.nodes if node is not master]


@pytest.fixture(scope="module")
def trio(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("c"), 3)
    for node in cluster.nodes:
        # A test sets this in the settings file, which the command line would override.
        del node.settings["disk.free_bytes_min"]
    with cluster:
        yield cluster


def test_a_master_with_a_nearly_full_disk_hands_over(trio):
    full = trio.master()
    file = full.data / "tiebeamd.yaml"
    usual = file.read_text()
    try:
        file.write_text(f"{usual}\ndisk:\n  free_bytes_min: 900000GiB\n")
        full.process.send_signal(signal.SIGHUP)
        wait_for("another master", lambda: trio.master() is not full)
        trio.client.config_set("app/room", 1)
        assert trio.master() is not full
        wait_for("the problem", lambda: problem(full, "disk"))
    finally:
        file.write_text(usual)
        full.process.send_signal(signal.SIGHUP)
    wait_for("room", lambda: not problem(full, "disk"))


def move(node):
    """Gives a stopped node another address in its settings file, and returns the old one."""
    old, node.host = node.address, own_address()
    node.address = f"{node.host}:{PORT}"
    node.url = f"https://{node.address}"
    file = node.data / "tiebeamd.yaml"
    file.write_text(file.read_text().replace(old, node.address))
    return old


def assert_whole(cluster):
    """Every member is ready at its present address, and the configuration has that one."""
    for node in cluster.nodes:
        node.wait_ready()
        wait_for("no problem", lambda node=node: not problem(node, "node_modify"))
        assert cluster.client.config_get(f"nodes/{node.id}/address") == node.address
    cluster.client.config_set("app/moved", [node.address for node in cluster.nodes])
    assert len(cluster.voters()) == len(cluster.nodes)


@pytest.mark.parametrize("size", [1, 3], ids=["only node", "follower"])
def test_a_new_address_is_a_problem_until_node_modify(request, make_cluster, size):
    cluster = make_cluster() if size == 1 else request.getfixturevalue("trio")
    node = (followers(cluster) or cluster.nodes)[0]
    assert node.stop() == 0
    old = move(node)
    node.start(wait=False)
    text = wait_for("the problem", lambda: problem(node, "node_modify"))
    assert old in text and f"node_modify nid: {node.id} address: {node.address}" in text
    cluster.master()
    cluster.client = cluster.connect()
    cluster.output("node_modify", nid=node.id, address=node.address)
    assert_whole(cluster)


@pytest.mark.long
def test_all_voters_move_and_find_each_other_by_their_settings(trio):
    for node in trio.nodes:
        node.kill9()
        move(node)
    addresses = json.dumps([f"{node.id}={node.address}" for node in trio.nodes])
    setting = f"\npeer:\n  addresses: {addresses}\n"
    files = {node: node.data / "tiebeamd.yaml" for node in trio.nodes}
    for node, file in files.items():
        file.write_text(file.read_text() + setting)
        node.start(wait=False)
    master = trio.master()
    for node in trio.nodes:
        wait_for("the problem", lambda node=node: node.address in problem(master, "node_modify"))
    trio.client = trio.connect()
    for node in trio.nodes:
        trio.output("node_modify", nid=node.id, address=node.address)
    assert_whole(trio)
    for node, file in files.items():
        file.write_text(file.read_text().removesuffix(setting))
        node.process.send_signal(signal.SIGHUP)
    # One node moves again, and the others have not restarted since they had the setting.
    moved = followers(trio)[0]
    moved.kill9()
    move(moved)
    moved.start(wait=False)
    trio.client = trio.connect()
    trio.output("node_modify", nid=moved.id, address=moved.address)
    assert_whole(trio)
    for node in trio.nodes:
        node.kill9()
    for node in trio.nodes:
        node.start(wait=False)
    assert_whole(trio)


def take_snapshot(node):
    """Returns the function that puts the ended node's data back to what it is now."""
    snapshot = node.folder / "snapshot"
    node.kill9()
    printed_by("cp", "-a", node.data, snapshot)
    node.start()

    def revert():
        shutil.rmtree(node.data)
        snapshot.rename(node.data)

    return revert


def last_words(node):
    """The last error of a node that stops by itself. Other threads may still log after it."""
    assert node.process.wait(PATIENCE) == HALTED
    lines = reversed(node.log().splitlines())
    return next(line for line in lines if " INFO " not in line and " WARN " not in line)


def test_a_reverted_follower_stops_and_says_why(make_cluster):
    cluster = make_cluster(3)
    node = followers(cluster)[0]
    revert = take_snapshot(node)
    for value in range(5):
        assert not cluster.client.config_set("app/x", value).nodes_pending
    node.kill9()
    # A heartbeat shows the revert. An append that comes before it makes the master fill the log
    # again. After one unanswered append, the master sends only heartbeats.
    wait_for("its silence", lambda: cluster.output("node_state")[str(node.id)] == "offline")
    cluster.client.config_set("app/x", "unanswered")
    revert()
    node.start(wait=False)
    said = last_words(node)
    assert "put back to an earlier state" in said and "Use the same machine again" in said
    assert "LogLost" not in said
    cluster.client.config_set("app/x", "goes on")


@pytest.mark.long
def test_a_former_master_says_that_the_logs_differ_after_a_revert(make_cluster):
    cluster = make_cluster(3)
    former, (reverted, absent) = cluster.master(), followers(cluster)
    revert = take_snapshot(reverted)
    absent.kill9()
    for value in range(5):
        cluster.client.config_set("app/lost", value)
    published = former.data / "config/cluster.yaml"
    wait_for("the published change", lambda: "lost: 4" in published.read_text())
    assert cluster.master() is former
    former.kill9()
    reverted.kill9()
    revert()
    for node in (reverted, absent):
        node.start(wait=False)
    for value in range(9):
        cluster.client.config_set("app/other", value)
    former.start(wait=False)
    said = last_words(former)
    assert "the logs differ" in said and "Use the same machine again" in said
    assert "lost: 4" in published.read_text(), "the message sends people to this file"
    cluster.client.config_set("app/other", "goes on")


@pytest.fixture
def made_ahead(tmp_path_factory, tiebeamd, days_ahead):
    """`made_ahead(30)` gives a running node whose clock was 30 days ahead at `init`."""
    node = Node(tmp_path_factory.mktemp("c"), 11)

    def make(days):
        tiebeamd("init", "--cluster", "test", node=node, environment=days_ahead(days))
        node.start(wait=False)
        wait_for("the node", lambda: health(node).get("ready"))
        return node

    with contextlib.closing(node):
        yield make


def test_clients_get_in_by_themselves_after_an_init_30_days_ahead(made_ahead):
    made_ahead(30).wait_ready()


def test_problems_name_the_way_out_after_an_init_400_days_ahead(made_ahead, tmp_path):
    need_root("whom the socket lets in")
    node = made_ahead(400)
    assert node.status("/health/ready") is None
    shell = Shell({"HOME": str(tmp_path), "TIEBEAM_SOCKET": str(node.socket)})

    def problems():
        return "\n".join(json.loads(shell("-j exec cluster_info"))["health"]["problems"])

    text = wait_for("the problem", problems)
    assert "`authority` is not valid yet" in text and "cert_update" in text
    certificate(tmp_path, node.host)
    key, cert, ca = (tmp_path / f"{name}.pem" for name in ("key", "cert", "authority"))
    shell(f"exec cert_update key: '{{<{key}}}' cert: '{{<{cert}}}' ca: '{{<{ca}}}'")

    def is_trusted():
        argv = [need("curl"), "-sf", "--noproxy", "*", "--cacert", ca, f"{node.url}/health/ready"]
        return subprocess.run(argv, capture_output=True, timeout=PATIENCE).returncode == 0

    wait_for("a client with the new authority", is_trusted)
    wait_for("no problem", lambda: "clients refuse" not in problems())


@pytest.fixture(scope="module")
def backup(tmp_path_factory, tiebeamd):
    node = Node(tmp_path_factory.mktemp("c"), 11)
    node.create("init", "--cluster", "test")
    tiebeamd("backup", "--data", node.data, "--to", node.folder / "backup.tar", "--without-secrets")
    return node.folder / "backup.tar"


def test_a_wrong_owner_is_named_with_the_chown_that_mends_it(backup):
    need_root("who may run a program as another user")
    nobody = pwd.getpwnam("nobody")
    as_nobody = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": [], "env": {}}
    # Another user can enter neither pytest's folders nor, perhaps, the checkout.
    with tempfile.TemporaryDirectory() as name:
        node = Node(Path(name), 12)
        for folder in (Path(name), node.folder):
            folder.chmod(0o755)
        node.create("restore", "--from", backup, "--without-secrets")
        os.chown(node.data, nobody.pw_uid, -1)
        argv = [shutil.copy(program("tiebeamd"), name), "run", "--data", node.data]
        argv += ["--set", "disk.reserve_bytes=0"]
        ended = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE, **as_nobody)
        assert ended.returncode != 0
        assert "belongs to root" in ended.stderr and "node_remove" not in ended.stderr
        assert f"chown -R nobody {node.data}" in ended.stderr
        printed_by("chown", "-R", "nobody", node.data)
        with serving(argv, node.log_file, (node.host, PORT), **as_nobody) as node.process:
            node.wait_ready()


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (gzip.compress, "is compressed: unpack it with `gunzip`"),
        (lambda whole: whole[:100], "is no whole backup"),
        (lambda whole: whole[:600], "is no whole backup"),
        (lambda whole: whole[: len(whole) // 2], "is no whole backup"),
    ],
    ids=["gzipped", "cut in a header", "cut in a file", "cut in half"],
)
def test_a_corrupt_backup_is_refused_in_words(backup, tiebeamd, tmp_path, spoil, words):
    file, node = tmp_path / "backup", Node(tmp_path, 12)
    file.write_bytes(spoil(backup.read_bytes()))
    ended = tiebeamd("restore", "--from", file, "--without-secrets", node=node, check=False)
    assert ended.returncode != 0
    assert words in ended.stderr
    assert ended.stderr.isascii() and "EOF" not in ended.stderr
    assert not list(node.data.glob("*"))


@pytest.fixture
def small_disk(tmp_path_factory):
    need_root("who may mount a tmpfs")
    folder = tmp_path_factory.mktemp("m")
    argv = [need("mount"), "-t", "tmpfs", "-o", "size=300m", "tmpfs", folder]
    if subprocess.run(argv, timeout=PATIENCE).returncode:
        lacking("the right to mount a tmpfs")
    yield folder
    printed_by(need("umount"), "--lazy", folder)


@pytest.mark.long
def test_a_disk_that_is_filled_at_once_does_not_stop_the_node(small_disk):
    settings = {"disk.reserve_bytes": "16MiB", "disk.free_bytes_min": "20MiB"}
    filler = small_disk / "filler"
    with Cluster(small_disk, settings=settings) as cluster:
        (node,) = cluster.nodes
        options = {"ca": cluster.ca_file, "token": cluster.client.login().token, "timeout": 1}

        def changes():
            assert node.running, node.log_tail()
            with contextlib.closing(tiebeam.Client(node.url, **options)) as client:
                try:
                    return client.config_set("app/big", dice().randbytes(9000).hex()).ok
                except (tiebeam.RpcError, tiebeam.Unreachable, tiebeam.Unfinished):
                    return False

        # A write may come before or after the node's next look at its disk.
        for _ in range(2):
            with filler.open("wb", buffering=0) as file, pytest.raises(OSError, match="No space"):
                while True:
                    file.write(bytes(4 << 20))
            wait_for("a refusal", lambda: not changes(), pause=0)
            wait_for("the problem", lambda: problem(node, "disk"))
            filler.unlink()
            wait_for("a change", changes)
        assert node.stop() == 0
