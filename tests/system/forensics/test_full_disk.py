"""A nearly full disk refuses changes, but not those that make room."""

from forensics.things import upload_plugin
from lab.bmcs import image_bytes
from lab.cluster import wait_for
from limits.load import Rpc


def test_an_image_and_a_plugin_are_removed_on_a_nearly_full_disk(make_cluster, tmp_path):
    cluster = make_cluster(settings={"images.folder": tmp_path})
    (tmp_path / "psu.bin").write_bytes(image_bytes("PSU", "2.0", "none", 2000))
    fields = {"component": "psu", "version": "2.0", "fits": {"models": ["m"], "targets": ["PSU"]}}
    cluster.output("firmware_image_load", {"image": "psu", "from": "psu.bin", "fields": fields})
    cluster.output("plugin_add", file=upload_plugin(cluster, "tidy", "1", "true"))
    [node] = cluster.nodes
    node.settings["disk.free_bytes_min"] = 1 << 60
    node.stop()
    node.start(wait=False)
    cluster.master()
    wait_for("the problem", lambda: "nearly full" in str(cluster.output("cluster_info")["health"]))

    cluster.output("firmware_image_delete", image="psu")
    cluster.output("plugin_remove", plugin_name="tidy")
    assert not cluster.exec("config_get", path="firmware/images/psu").ok
    assert not cluster.output("plugin_list")
    refusal = Rpc(cluster).exec("config_set", {"path": "app/port", "value": 80})
    assert "nearly full" in refusal["error"]["message"]
