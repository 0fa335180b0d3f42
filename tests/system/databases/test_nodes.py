"""A database's active, reserve and suspended nodes, and its volume's redundancy."""

import time

import pytest

from lab.cluster import wait_for
from lab.databases import Writers
from lab.records import wait_for_record


def lists(database):
    info = database.info()
    found = [info["nodes"]["active"], info["nodes"]["reserve"], info["suspended"]]
    return [" ".join(names) for names in found]


@pytest.mark.long
def test_nodes_are_added_suspended_resumed_and_removed_under_writers(site):
    database = site.create(nodes=site.nodes[:2])
    first, _, third = site.nodes

    def change(job, nodes):
        result = database.exec(job, node_list=nodes).check()
        return lists(database), list(result.warnings)

    assert "0 of 0 reserves" in database.refusal("db_enlarge", num_new_nodes=1)
    assert "is no node of shop" in database.refusal("db_suspend_nodes", node_list=[13])
    assert "is an active node" in database.refusal("db_add_reserve_nodes", node_list=[12])
    assert "use db_suspend_nodes" in database.refusal("db_remove_reserve_nodes", node_list=[12])
    assert "no standby can take" in database.refusal("db_suspend_nodes", node_list=[11, 12])
    assert change("db_add_reserve_nodes", [13]) == (["n11 n12", "n13", ""], [])
    assert change("db_remove_reserve_nodes", [13]) == (["n11 n12", "", ""], [])
    assert not list(site.disk(third).glob("shop/*"))
    change("db_add_reserve_nodes", "n13")
    database.uri = database.info()["connect"]
    with Writers(database) as writers:
        assert change("db_suspend_nodes", [11]) == (["n12 n13", "", "n11"], [])
        assert not database.processes(first) and (database.folder(first) / "data").is_dir()
        assert database.instance(first)["role"] == "stopped" and database.info()["failover_ready"]
        assert change("db_resume_nodes", [11]) == (["n12 n13", "n11", ""], [])
        database.exec("db_enlarge", num_new_nodes=1).check()
        assert database.instance(first)["role"] == "standby"
        after, [warning] = change("db_suspend_nodes", [13])
        assert after == ["n12 n11", "", "n13"] and "too few healthy reserves" in warning
        assert "a standby is missing while n13 is suspended" in database.info()["info"]
        assert change("db_resume_nodes", [13]) == (["n12 n11 n13", "", ""], [])
    assert not writers.lost()
    database.wait("no problem", lambda info: not info["problems"])
    database.exec("db_stop").check()
    assert "n12 has the newest data" in database.refusal("db_suspend_nodes", node_list=[12])
    database.exec("db_suspend_nodes", node_list=[13]).check()
    database.exec("db_delete").check()
    assert not list(site.disks.glob("*/shop/*"))


@pytest.mark.long
def test_redundancy_decides_whether_commits_wait_and_strict_keeps_its_standby(site):
    database = site.create("copies", redundancy=1, nodes=site.nodes[:2])

    def change(verb, delta=1):
        return site.cluster.exec(f"st_volume_{verb}_redundancy", vname="copies", delta=delta)

    for refused in (change("decrease"), change("increase", 2)):
        assert refused.name == "DECLINED" and "must stay from 1 to 2" in refused.description
    change("increase").check()
    database.wait("protection", lambda info: info["failover_ready"])
    database.exec("db_configure", strict=True).check()
    assert "copies: `strict` needs" in change("decrease").description
    assert "`strict` needs" in database.refusal("db_suspend_nodes", node_list=[12])
    database.exec("db_configure", strict=False).check()
    assert change("decrease").check().warnings == ("copies has no automatic failover any more",)
    wait_for("no waiting", lambda: database.setting("synchronous_standby_names") == "")


@pytest.mark.long
def test_a_reserve_replaces_a_dead_node_but_never_the_last_primary(make_site):
    site = make_site(4)
    first, second, third, fourth = site.nodes
    options = {"num_active_nodes": 2, "volume_move_delay": 1}
    database = site.create(nodes=[first, second, third], **options)
    manual = site.create("manual", redundancy=1, nodes=[first, second, fourth], **options)
    with Writers(database) as writers:
        site.kill_node(first)
        database.wait(
            "the reserve is a standby",
            lambda info: info["nodes"]["active"] == ["n12", "n13"] and info["failover_ready"],
        )
    assert lists(database) == ["n12 n13", "", "n11"] and not writers.lost()
    wait_for_record(site.cluster, next(site.cluster.client.history(name="db_suspend_nodes"))["job"])
    history = site.cluster.cli("what-happened", "shop").stdout
    assert "declined" not in history and history.count("\tdb_suspend_nodes\t") == 1
    assert "n11 has been offline for longer than volume_move_delay" in history
    time.sleep(2)
    assert lists(manual) == ["n11 n12", "n14", ""]
    assert "may have the newest commits" in manual.refusal("db_suspend_nodes", node_list=[11])
    site.start_nodes()
    assert manual.primary() is first
    database.wait("it stays stopped", lambda _: database.instance(first)["role"] == "stopped")
