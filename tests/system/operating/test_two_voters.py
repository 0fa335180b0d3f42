"""With two voters, one lost disk ends the quorum."""

import shutil

from lab.cluster import wait_for

SECTION = "The quorum is lost for good"


def test_the_messages_after_a_lost_disk_lead_to_recover(make_cluster, tiebeamd):
    cluster = make_cluster(2)
    survivor, lost = cluster.nodes
    cluster.client.config_set("app/port", 8080)
    lost.kill9()
    shutil.rmtree(lost.data)
    lost.data.mkdir()
    start = tiebeamd("run", "--data", lost.data, check=False).stderr
    assert all(words in start for words in ("node_remove", SECTION, "tiebeamd recover")), start

    wait_for("no master", lambda: survivor.status("/is_master") not in (200, None))
    call = cluster.cli("--url", survivor.url, "--retry-for=1", "config", "get", "app", check=False)
    assert "no_master" in call.stderr and SECTION in call.stderr, call.stderr

    assert survivor.stop() == 0
    tiebeamd("recover", "--data", survivor.data, "--only-voter", "--cluster", "test")
    survivor.start()
    assert cluster.connect().config_get("app/port") == 8080
