"""With two voters, one lost disk ends the quorum."""

import shutil

from lab.records import wait_for_record

SECTION = "The quorum is lost for good"


def test_the_messages_after_a_lost_disk_lead_to_recover(make_cluster, tiebeamd):
    cluster = make_cluster(2)
    survivor, lost = cluster.nodes
    wait_for_record(cluster, cluster.client.config_set("app/port", 8080).job_id)
    lost.kill9()
    shutil.rmtree(lost.data)
    lost.data.mkdir()
    start = tiebeamd("run", "--data", lost.data, check=False).stderr
    assert all(words in start for words in ("node_remove", SECTION, "tiebeamd recover")), start

    survivor.wait_no_master()
    call = cluster.cli("--url", survivor.url, "--retry-for=1", "config", "get", "app", check=False)
    assert "no_master" in call.stderr and SECTION in call.stderr, call.stderr

    assert survivor.stop() == 0
    tiebeamd("recover", "--data", survivor.data, "--only-voter", "--cluster", "test")
    survivor.start()
    assert cluster.connect().config_get("app/port") == 8080
