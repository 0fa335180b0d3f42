"""Planned changes of the primary: by `db_switchover`, and before a node goes down."""

import contextlib
import statistics
import time

import pytest

from lab.bmcs import PASSWORD, USER, Farm
from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.databases import Writers
from lab.fleet import Fleet, counts
from lab.site import IMAGES_PORT, Site


def switch_over(database, count):
    """Returns the time without writes of each switchover."""
    gaps = []
    nodes = database.wait_complete(synchronous=False)
    with Writers(database, pinned=nodes[:1]) as writers:
        for number in range(count):
            old, new = nodes[number % len(nodes)], nodes[(number + 1) % len(nodes)]
            began = time.monotonic()
            result = database.exec("db_switchover", to=new.name).check()
            assert result.output == {"from": old.name, "to": new.name} and not result.warnings
            gaps.append(writers.longest_gap(began))
    lost = writers.lost()
    print(f"{count} switchovers: {len(writers.acknowledged)} commits, {len(lost)} lost")
    assert not lost
    assert not [node.name for node in nodes if "Rewind" in database.agent_log(node)]
    return gaps


@pytest.mark.parametrize("redundancy", [2, 1])
def test_a_switchover_under_writers_loses_nothing_and_needs_no_rewind(site, redundancy):
    nodes = site.nodes[: redundancy + 1]
    database = site.create(f"copies{redundancy}", redundancy, nodes)
    switch_over(database, 3)
    wait_for("the event", lambda: "admin asked for a switchover by job" in str(database.events()))
    database.exec("db_stop").check()
    assert "is stopped: use db_start" in database.refusal("db_switchover")


@pytest.mark.bench
def test_time_without_writes_in_30_switchovers(make_site):
    gaps = switch_over(make_site(settings=QUICK_ELECTIONS).create("timed"), 30)
    print(f"time without writes: median {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s")


@pytest.mark.long
def test_a_switchover_needs_a_standby_that_streams(make_site):
    site = make_site()
    database = site.create(nodes=site.nodes[:2])
    for target in ("n11", "n13"):
        words = database.refusal("db_switchover", to=target)
        assert "the primary is n11, and the standbys are [n12]" in words
    site.kill_node(site.nodes[1])
    database.wait("the loss is known", lambda info: "n12 is offline" in info["info"])
    assert "no standby can take shop over: n12 is offline" in database.refusal("db_switchover")
    assert database.primary() is site.nodes[0]


@pytest.mark.long
def test_node_restart_switches_over_first_or_is_declined(make_site):
    def pretend_systemd(site, _):
        for node in site.nodes:
            node.environment["NOTIFY_SOCKET"] = str(node.folder / "no-systemd")

    def restart(**params):
        job = site.cluster.start("node_restart", params)
        wait_for("the job ends", lambda: site.start_nodes() or site.cluster.client.wait(job, 0.2))
        return site.cluster.result(job)

    site = make_site(prepare=pretend_systemd)
    database = site.create()
    alone = site.create("alone", redundancy=1, nodes=site.nodes[2:])
    declined = restart(nodes="all")
    assert declined.name == "DECLINED" and "switchover: false" in declined.description
    assert "n13 is the primary of alone, and no standby can take over" in declined.description
    with alone.connect() as session, Writers(database) as writers:
        restart(nodes="n13", switchover=False).check()
        session.execute("select 1")
        restart(nodes="n11").check()
    assert database.primary() is not site.nodes[0] and not writers.lost()


@pytest.mark.long
def test_node_remove_is_declined_and_with_force_switches_over_first(make_site):
    site = make_site()
    database = site.create()
    assert "use db_suspend_nodes" in site.cluster.exec("node_remove", nid=11).description
    site.cluster.output("node_remove", nid=11, force=True)
    assert database.primary() is not site.nodes[0]
    wait_for("the event", lambda: "asked for a switchover" in str(database.events()))
    for job in ("db_suspend_nodes", "db_remove_reserve_nodes"):
        database.exec(job, node_list=[11]).check()
    assert database.wait("no problem", lambda info: not info["problems"])["failover_ready"]


@pytest.mark.long
def test_a_reboot_and_a_firmware_update_switch_over_first_or_are_declined(make_site, tmp_path):
    def serve_images(site, _):
        for node in site.nodes:
            node.settings["images.listen"] = f"{node.host}:{IMAGES_PORT}"
            node.settings["images.folder"] = tmp_path

    site = make_site(prepare=serve_images)
    cluster = site.cluster
    database = site.create(nodes=site.nodes[1:])
    with contextlib.ExitStack() as stack:
        farm = stack.enter_context(Farm(tmp_path / "farm"))
        cluster.output("credential_set", name="bmc", user=USER, secret=PASSWORD)
        profile = {"address": farm.host, "bmc": {"credential": "bmc"}, "look_s": 0.1}
        cluster.output("device_define", {"what": "profile", "name": "default", "as": profile})
        fleet = stack.enter_context(contextlib.closing(Fleet(Site(cluster, farm, tmp_path))))
        first, second = (
            fleet.machine(["BIOS"], ssh=True, device={"node": n.id}) for n in site.nodes[1:]
        )
        reboot = {"devices": first.name, "ladder": ["reset"]}
        preview = cluster.client.exec("device_reboot", reboot, dry_run=True)
        assert "switch over shop" in preview.output[first.name]
        update = fleet.selection(devices=second.name, unseen=True)
        for bmc, job, params, node, successor in [
            (first, "device_reboot", reboot, site.nodes[1], "n13"),
            (second, "firmware_update", update, site.nodes[2], "n12"),
        ]:
            booting, started = bmc.gate("boot"), cluster.start(job, params)
            booting.wait()
            assert database.info()["primary"] == successor
            site.kill_node(node)
            database.wait("the node is down", lambda info: "is offline" in info["info"])
            booting.open()
            node.start()
            cluster.result(started).check()
        database.exec("db_suspend_nodes", node_list=[13]).check()
        resets = list(first.host.resets)
        words = "n12 is the primary of shop, and no standby can take over"
        assert words in cluster.exec("device_reboot", reboot).description
        update = fleet.update(devices=first.name).output
        assert counts(update) == {"declined": 1} and words in update["rows"][0]["why"]
        assert first.host.resets == resets and not first.posts
