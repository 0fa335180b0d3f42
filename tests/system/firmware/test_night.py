"""A fleet with five targets on each machine is updated, and the master is killed again and again.

    tests/system/run firmware/test_night.py -m bench -n 0 -s

Variables such as TIEBEAM_NIGHT_MACHINES and TIEBEAM_NIGHT_KILL_S replace the values in `FULL`.
"""

import json
import os
import time

import pytest

from lab.bmcs import FIVE_TARGETS
from lab.bystander import bystander
from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.site import open_site
from lab.time_limits import time_limit

FULL = {"machines": 1000, "batch": 50, "look_s": 1, "kill_s": 300, "idle_s": 60, "limit_s": 14400}
SMALL = {"machines": 4, "batch": 4, "look_s": 0.25, "kill_s": 20, "idle_s": 1, "limit_s": 240}


def fleet(site, machines):
    bmcs = [site.farm.add(f"m{at:04}") for at in range(machines)]
    for bmc in bmcs[::4]:
        bmc.sessions_only = True
    site.register(bmcs)
    for target in FIVE_TARGETS:
        site.image(target, "1.0")
        site.image(target, "2.0", size=1 << 16)
    return bmcs


def log_index(cluster):
    return cluster.client.info(cluster.exec("node_list").job_id)["log"][0]


def kill_masters(cluster, job, bmcs, size):
    began, kills = time.monotonic(), 0
    wait_for("a write", lambda: any(bmc.writes for bmc in bmcs))
    while not kills or not cluster.client.wait(job, size["kill_s"]):
        master = cluster.master()
        master.kill9()
        cluster.master()
        master.start()
        kills += 1
        spent = time.monotonic() - began
        print(f"{spent:.0f} s: {master.name} killed, {sum(len(bmc.writes) for bmc in bmcs)} writes")
        assert spent < size["limit_s"]
    return kills


def night(site, size):
    cluster, bmcs = site.cluster, fleet(site, size["machines"])
    with bystander(cluster) as idle:
        time.sleep(size["idle_s"])
    began = time.monotonic()
    plan = cluster.result(cluster.start("firmware_update", devices="all"), size["limit_s"]).check()
    print(f"\n{size}\nplan: {time.monotonic() - began:.1f} s, {plan.output['counts']}")

    began, first = time.monotonic(), log_index(cluster)
    with bystander(cluster) as loaded:
        pace = {"batch": size["batch"], "stop_after_failures": len(bmcs)}
        job = cluster.start("firmware_update", plan=plan.job_id, **pace)
        kills = kill_masters(cluster, job, bmcs, size)
    done = cluster.result(job).output
    print(f"update: {time.monotonic() - began:.0f} s, {kills} masters killed, {done['counts']}")
    print(f"log entries, with the bystander's: {log_index(cluster) - first}")
    for name in idle:
        print(f"{name} idle: {idle[name]}\n{name} under load: {loaded[name]}")
    devices = cluster.client.config_get("devices")
    held = [name for name, entry in devices.items() if "held" in entry]
    print(f"writes: {sum(len(bmc.writes) for bmc in bmcs)}, still held: {held}")
    opened = sum(bmc.count["sessions"] for bmc in bmcs)
    print(f"sessions: {opened} opened, {sum(len(bmc.sessions) for bmc in bmcs)} left")

    assert done["counts"]["updated"] == sum(len(bmc.writes) for bmc in bmcs)
    # A member may die after it has noted a file as given and before the file leaves. That image is
    # not sent again, so such a failure is right. No other is.
    for row in done["rows"]:
        assert row["result"] in ("updated", "not_run") or "Unable to transfer" in row["why"], row
    for bmc in bmcs:
        written = [(target, "2.0") for target in FIVE_TARGETS if bmc.versions[target] == "2.0"]
        assert (bmc.writes, bmc.most_at_once, bmc.host.up) == (written, 1, True), bmc
        assert (len(written), bmc.host.boots) == (5, 3) or "broken" in bmc.fetches, bmc
    assert not held, done["held"]
    wait_for("no session", lambda: not any(bmc.sessions for bmc in bmcs), time_limit(30))


@pytest.mark.timed
@pytest.mark.long
def test_a_few_machines_get_each_image_once_and_come_back(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s"), 3, SMALL["look_s"], QUICK_ELECTIONS) as site:
        night(site, SMALL)


@pytest.mark.bench
@pytest.mark.timeout(0)
def test_a_thousand_machines_get_each_image_once_and_come_back(tmp_path_factory):
    given = {key: os.environ.get(f"TIEBEAM_NIGHT_{key.upper()}") for key in FULL}
    size = FULL | {key: json.loads(text) for key, text in given.items() if text}
    with open_site(tmp_path_factory.mktemp("s"), 3, size["look_s"], QUICK_ELECTIONS) as site:
        night(site, size)
