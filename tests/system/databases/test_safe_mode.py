"""A database while its nodes are in safe mode."""

import pytest

from lab.cluster import wait_for
from lab.databases import Writers


@pytest.mark.long
def test_a_database_takes_writes_while_all_nodes_restart_into_safe_mode(make_site):
    site = make_site()
    database = site.create()
    primary, *_ = database.wait_complete()
    servers = [database.postmaster(node) for node in site.nodes]
    with Writers(database) as writers:
        for node in site.nodes:
            node.environment["TIEBEAMD_SAFE_MODE"] = "true"
            node.restart()
            writers.wait_for_commit()
        wait_for("the problem", lambda: "safe mode" in site.problems())
        wanted = len(writers.acknowledged) + 2000
        wait_for("further commits", lambda: len(writers.acknowledged) > wanted)
    assert not writers.lost()
    assert database.primary() is primary
    assert [database.postmaster(node) for node in site.nodes] == servers
