"""The last release and this build answer each other's requests.

Each test's name begins with its route. The master n11 runs one version, and n12 and n13 the other.
"""

import contextlib

import pytest

from forensics.commands import save_checkpoint, script
from lab.bmcs import image_bytes
from lab.buckets import add_bucket, put
from lab.cluster import Cluster, program, wait_for
from lab.databases import shared_folder
from lab.devices import register, status
from lab.plugins import allow_plugins, install
from lab.redfish import open_redfish

pytestmark = [pytest.mark.long, pytest.mark.released]

NODES = ["11", "12", "13"]


@contextlib.contextmanager
def open_mixed(folder, older, upgraded):
    with shared_folder() as public:
        cluster = Cluster(folder, 3)
        for node in cluster.nodes:
            node.program = older
            allow_plugins(node, public)
            node.settings["images.folder"] = node.folder / "depot"
            node.settings["images.folder"].mkdir()
            node.environment["NOTIFY_SOCKET"] = node.folder / "no-systemd"
        with cluster:
            for node in map(cluster.node, upgraded):
                node.program = program("tiebeamd")
                node.restart()
                cluster.output("node_wait_ready", nids="all")
            cluster.output("master_change", nids=[11])
            cluster.output("node_wait_ready", nids="all")
            yield cluster
            assert cluster.master().id == 11


@pytest.fixture(scope="module", params=[[12, 13], [11]], ids=["old_master", "new_master"])
def upgraded(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, older, upgraded):
    with open_mixed(tmp_path_factory.mktemp("c"), older, upgraded) as cluster:
        yield cluster


def test_facts_show_a_new_revision(cluster):
    # The master may still have facts from before the upgrade.
    cluster.client.config_set("app/key", 1)
    revision = cluster.output("cluster_info")["revision"]
    wait_for(
        "new facts of n12",
        lambda: cluster.output("node_info", nid=12).get("applied_revision", 0) >= revision,
    )


def test_debug_collects_from_every_node(cluster):
    assert cluster.output("debug_collect")["nodes"] == dict.fromkeys(NODES, "ok")


def test_output_shows_while_a_command_runs(cluster):
    job = cluster.start("command_run", script("echo Größe; sleep 600", node=12), user="nobody")
    live = wait_for("the output", lambda: cluster.client.info(job).get("live"))
    assert live == {"run-n12": {"node": 12, "output_bytes": 8, "output": "Größe\n"}}
    cluster.client.cancel(job)
    cluster.result(job)


def test_life_restarts_a_daemon(cluster):
    node = cluster.node(13)
    job = cluster.start("node_restart", nodes=[13])
    wait_for("the daemon ends", lambda: not node.running or cluster.client.finished(job))
    assert not node.running, cluster.result(job)
    node.start()
    assert cluster.result(job).check().output["13"]["result"] == "ok"


def test_survey_reads_a_device(cluster, tmp_path):
    with open_redfish(tmp_path) as bmc:
        assert status(cluster, register(cluster, bmc, via=["n12"]), "power")["power"] == "on"


def test_time_left_lets_a_member_send_a_reset(cluster, tmp_path):
    with open_redfish(tmp_path) as bmc:
        cluster.output("device_power", devices=register(cluster, bmc, via=["n12"]), to="off")
        assert bmc.resets == ["ForceOff"]


def test_errand_loads_an_image_that_only_a_member_has(cluster):
    depot = cluster.node(12).settings["images.folder"]
    (depot / "psu.bin").write_bytes(image_bytes("PSU", "2.0", "none"))
    fields = {"version": "2.0", "fits": {"makers": ["*"], "targets": ["PSU"]}}
    call = {"from": "psu.bin", "image": "psu", "fields": fields, "via": ["n12"]}
    assert cluster.output("firmware_image_load", call)["added"] == ["psu"]


def test_plugin_user_is_known_for_every_node(cluster):
    install(cluster, "hello", say={"script": "echo hello"})
    nodes = cluster.output("plugin_info", plugin_name="hello")["nodes"]
    assert nodes == {node: {"can_run": True, "user": "nobody"} for node in NODES}


def test_sign_checkpoint_brings_a_members_signature(cluster, tmp_path):
    index = cluster.output("node_info", nid=11)["history"]["newest"]
    signed = save_checkpoint(cluster, tmp_path / "known.json")
    assert signed["checkpoint"]["index"] >= index
    assert signed["signatures"].keys() & {"12", "13"}


def test_has_all_files_lets_a_node_leave(tmp_path_factory, older, upgraded):
    with open_mixed(tmp_path_factory.mktemp("c"), older, upgraded) as cluster:
        add_bucket(cluster, "shop")
        put(cluster, cluster.node(12), "shop/file", b"content")
        # The job is declined unless n12 says that it has the file.
        cluster.output("node_remove", nid=13)
        assert cluster.voters() == [11, 12]
