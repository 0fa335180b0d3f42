"""Twenty storms at once, through Prometheus with its default intervals and a killed Alertmanager.

No exporter ever answers. The first scrapes are spread over a minute, as those after a failure are.
Each storm has a rule group of its own, so that each is evaluated at another second.
"""

import collections
import json
import re
import time

import pytest

from devices.alerting import (
    RESET,
    Sender,
    alertmanager,
    closed_port,
    hung_machine,
    open_site_with_rule,
)
from lab.cluster import need, own_address, wait_for
from lab.neighbour import serving

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1200)]

MACHINES = 12
# Each storm's `for`. The late ones are still in their `group_wait` at the restart.
STORMS = {f"storm{number:02}": "1m" for number in range(20)}
LATE = {f"late{number:02}": f"{3 + number % 2}m" for number in range(10)}
# Every alert is older than this when it is sent, so only the guard against storms can stop it.
UP_S = 10
# The shipped file would make one group of all storms.
GROUPS = {"group_by: [alertname]": "group_by: [alertname, rack]"}


def prometheus(folder, host, exporter, racks):
    """`racks` has the machines' names by rack. Alertmanager is at `host` too."""
    targets = [
        {"targets": [exporter], "labels": {"instance": f"{name}:9100", "rack": rack}}
        for rack, names in racks.items()
        for name in names
    ]
    groups = []
    for rack in racks:
        delay = (STORMS | LATE).get(rack, "1m")
        rule = {"alert": "NodeDown", "expr": f'up{{rack="{rack}"}} == 0', "for": delay}
        groups.append({"name": rack, "rules": [rule]})
    settings = {
        "rule_files": ["rules.yml"],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [f"{host}:9093"]}]}]},
        "scrape_configs": [{"job_name": "node", "static_configs": targets}],
    }
    (folder / "rules.yml").write_text(json.dumps({"groups": groups}))
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    argv = [need("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    argv.append(f"--web.listen-address={host}:9090")
    return serving(argv, folder / "prometheus.log", (host, 9090))


def refusals(log):
    """Counts the notifications that got 409, by their number of alerts."""
    sizes = re.findall(r"Notify for alerts failed.* num_alerts=(\d+) .*code 409", log.read_text())
    return collections.Counter(sorted(map(int, sizes)))


def test_no_storm_starts_a_job_and_a_single_machine_is_rebooted_once(tmp_path):
    with open_site_with_rule(tmp_path, size=3) as site:
        cluster, host, port = site.cluster, own_address(), closed_port(site).getsockname()[1]
        racks = {
            rack: [site.farm.add(f"{rack}-{number:02}") for number in range(MACHINES)]
            for rack in STORMS | LATE
        }
        bmcs = [bmc for rack in racks.values() for bmc in rack]
        site.register(bmcs, checks=[f"port:{port}"], up_s=UP_S, ladder=["reset"])
        single = hung_machine(site, "single", up_s=UP_S)
        names = {rack: [bmc.name for bmc in racks[rack]] for rack in racks} | {"quiet": ["single"]}
        sender, began = Sender(cluster, "all", uses=1000), time.monotonic()
        before, after = tmp_path / "alertmanager-1.log", tmp_path / "alertmanager-2.log"

        def wait_for_refusals(log, storms):
            whole = "whole storms are refused", lambda: refusals(log)[MACHINES] >= storms
            wait_for(*whole, limit=520, pause=1)
            print(f"{time.monotonic() - began:.0f} s: refused by size: {dict(refusals(log))}")

        with prometheus(tmp_path, host, f"{site.farm.host}:{port}", names):
            with alertmanager(before, host, sender, GROUPS):
                wait_for_refusals(before, len(STORMS))
            print(f"Alertmanager is killed, after {len(sender.jobs())} jobs")
            with alertmanager(after, host, sender, GROUPS):
                wait_for_refusals(after, len(racks))
        records = [cluster.client.info(row["job"]) for row in sender.jobs()]
        results = [cluster.result(record["job"]).name for record in records]
        jobs = collections.Counter(it["parameters"]["devices"][0].split("-")[0] for it in records)
        for what, storms in [("refused before the restart", STORMS), ("not yet sent", LATE)]:
            started = [jobs[rack] for rack in storms if jobs[rack]]
            print(f"{len(storms)} storms, {what}: {sum(started)} jobs, in {len(started)} storms")
        print(f"the single machine: {jobs['single']} jobs, resets {single.host.resets}")
        print(f"results: {dict(collections.Counter(results))}")
        assert not any(jobs[rack] for rack in STORMS)
        assert (jobs["single"], single.host.resets) == (1, RESET)
