"""`POST /api/v1/alerts`, with Debian's Alertmanager and with webhooks made by hand."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import tiebeam

from devices.alerting import (
    RESET,
    SINCE,
    Sender,
    alert,
    alertmanager,
    count,
    hung_machine,
    open_site_with_rule,
)
from lab.cluster import PATIENCE, own_address, wait_for
from lab.prometheus import open_prometheus
from lab.records import wait_for_record


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site_with_rule(tmp_path_factory.mktemp("s"), size=3) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def hung(site):
    return hung_machine(site)


@contextlib.contextmanager
def open_alertmanager(folder, sender):
    """Has short intervals. Yields a function that fires alerts."""
    host = own_address()
    changes = {
        "group_wait: 3m": "group_wait: 3s",
        "group_interval: 5m": "group_interval: 3s",
        "repeat_interval: 15m": "repeat_interval: 3s",
    }

    def fire(*instances, **fields):
        alerts = [{"labels": alert(instance)["labels"]} | fields for instance in instances]
        url = f"http://{host}:9093/api/v2/alerts"
        httpx.post(url, json=alerts, timeout=PATIENCE, trust_env=False).raise_for_status()

    with alertmanager(folder / "alertmanager.log", host, sender, changes):
        yield fire


def test_a_hung_machine_is_rebooted_once_although_the_master_dies(cluster, hung, tmp_path):
    sender, master = Sender(cluster, hung.name), cluster.master()
    with open_alertmanager(tmp_path, sender) as fire:
        fire(f"{hung.name}:9100", startsAt=SINCE)
        wait_for("the reset", lambda: hung.host.resets)
        master.kill9()
        cluster.master()
        skipped = count(cluster, "skipped")
        wait_for("more notifications", lambda: count(cluster, "skipped") >= skipped + 4)
        master.start()
    [job] = sender.jobs()
    assert cluster.result(job["job"]).name == "OK" and hung.host.resets == RESET
    wait_for_record(cluster, job["job"])
    story = cluster.cli("what-happened", hung.name).stdout
    print(f"resets: {hung.host.resets}\n$ tiebeam what-happened {hung.name}\n{story}")
    assert all(word in story for word in [sender.user, "alert NodeDown since", "token prometheus"])


@pytest.mark.long
def test_a_storm_starts_nothing_and_the_shipped_rule_fires(site, cluster, tmp_path):
    # Its alert is old enough when Alertmanager sends it.
    sender, hung = Sender(cluster, "all"), hung_machine(site, up_s=1)
    login = cluster.ca_file, "admin", cluster.password_file
    with (
        open_prometheus(tmp_path, [node.address for node in cluster.nodes], *login) as ask,
        open_alertmanager(tmp_path, sender) as fire,
    ):
        wait_for("a scrape", lambda: ask("query", query="tiebeam_alerts_total")["result"])
        fire(hung.name, *(f"m{number}:9100" for number in range(49)))
        wait_for("the shipped alert", lambda: "TiebeamAlertRefused" in str(ask("alerts")))
    assert "50 alerts fire, and `max` is 5" in (tmp_path / "alertmanager.log").read_text()
    assert sender.jobs() == [] and hung.host.resets == []


def test_a_dry_run_and_two_alerts_of_one_machine(cluster, hung):
    sender = Sender(cluster, hung.name)
    alerts = [alert(hung.name), alert(hung.name.upper(), "SshDown")]
    first, second = sender.post("rule=10-hung&dry_run=true", alerts).json()
    assert (first["state"], second["state"]) == ("started", "skipped")
    assert cluster.result(first["job"]).plan and hung.host.resets == []
    [real, _] = sender.post("rule=10-hung", alerts).json()
    assert cluster.result(real["job"]).name == "OK" and hung.host.resets == RESET
    record = cluster.client.info(real["job"])
    assert record["reason"] == "alert NodeDown since 2026-01-05T03:07:10Z"
    assert record["parameters"]["rule"] == "10-hung"
    assert "canary" not in str(record)


def test_after_a_job_that_sent_nothing_three_nodes_start_one_more(cluster, hung):
    sender, firing = Sender(cluster, hung.name, uses=1), alert(hung.name)
    hung.unplug()
    assert sender.outcome(firing) == "FAILED"
    # This makes a change, so each node then knows of the failure.
    assert len(sender.jobs()) == 1
    hung.plug()
    with ThreadPoolExecutor(3) as pool:
        rows = list(pool.map(lambda node: sender.notify(firing, node=node), cluster.nodes))
    [job] = {row["job"] for row in rows} - {None}
    assert (cluster.result(job).name, hung.host.resets) == ("OK", RESET)
    assert len(sender.jobs()) == 2


def test_a_label_is_never_a_selector_and_one_refusal_stops_no_other(cluster, hung):
    name, sender = hung.name, Sender(cluster, "all")
    labels = [
        "all",
        "all:9100",
        "group:compute",
        "n[1-9]",
        f"{name},{name}",
        "a=b",
        "!x",
        "",
        "absent",
    ]
    alerts = [*map(alert, labels), alert(name, "<b>Down\n\x1b[2J\u202e" + "é" * 300)]
    answer = sender.post("rule=10-hung&max=10", alerts)
    *refused, started = answer.json()
    assert answer.status_code == 400 and {row["state"] for row in refused} == {"refused"}
    reason = cluster.client.info(started["job"])["reason"]
    assert reason.startswith("alert <b>Down  [2J é") and len(reason.encode()) <= 200


@pytest.mark.parametrize(
    ("query", "more", "status", "field"),
    [
        ("", {}, 400, "rule"),
        ("rule=10-hung&job=a_b", {}, 400, "rule"),
        ("task_name=reboot", {}, 400, "task_name"),
        ("rule=10-hung&dryrun=true", {}, 400, "dryrun"),
        ("rule=10-hung&max=101", {}, 400, "max"),
        ("rule=10-hung&dry_run=yes", {}, 400, "dry_run"),
        ("rule=10-hung", {"truncatedAlerts": 5}, 409, "max"),
        ("rule=10-hung", {"groupLabels": {"instance": "a"}}, 400, "label"),
        ("rule=10-hung", {"content": "status=firing"}, 400, "body"),
        ("rule=10-hung", {"content": "[" * 100_000}, 400, "body"),
        ("rule=10-hung", {"content": '{"alerts": [{}]}'}, 400, "body"),
        ("rule=10-hung", {"content": " " * 2**21}, 413, "body"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_a_bad_webhook_starts_nothing(cluster, query, more, status, field):
    sender, refused = Sender(cluster, "all"), count(cluster, "refused")
    answer = sender.post(query, [alert("a")], **more)
    assert (answer.status_code, answer.json()["error"]["data"]["field"]) == (status, field)
    assert count(cluster, "refused") == refused + 1


@pytest.mark.parametrize("query", ["rule=10-hang", "job=shop_absent", "job=node_restart"])
def test_an_unknown_rule_or_job_is_not_found(cluster, hung, query):
    answer = Sender(cluster, "all").post(query, [alert(hung.name)])
    assert (answer.status_code, answer.json()[0]["state"]) == (404, "refused")


def test_a_revoked_token_counts_as_a_refusal(cluster):
    sender = Sender(cluster, "all")
    cluster.output("token_revoke", username=sender.user, name="prometheus")
    wait_for("the refusal", lambda: sender.post("rule=10-hung", []).status_code == 401)
    refused = count(cluster, "refused")
    sender.post("rule=10-hung", [])
    assert count(cluster, "refused") == refused + 1


def test_an_alert_gets_its_job_after_a_freeze(cluster, hung):
    sender = Sender(cluster, hung.name)
    freeze = {"name": "sale", "jobs": ["device_reboot"], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter sale")
    try:
        [row] = sender.post("rule=10-hung", [alert(hung.name)]).json()
    finally:
        cluster.output("cluster_freeze_remove", name="sale")
    assert row["state"] == "refused" and "has frozen device_reboot" in row["why"]
    [row] = sender.post("rule=10-hung", [alert(hung.name)]).json()
    assert cluster.result(row["job"]).name == "OK"


def test_the_token_can_do_only_what_its_permit_allows(site, cluster, hung):
    other, second = site.machine().name, hung_machine(site)
    sender = Sender(cluster, [hung.name, second.name], uses=1)
    client = sender.client()
    for job, params in [
        ("device_reboot", {"devices": other}),
        ("device_power", {"devices": hung.name, "to": "off"}),
        ("device_set", {"devices": hung.name, "address": "127.0.0.1"}),
        ("config_get", {"path": "app"}),
        ("config_set", {"path": "app/a", "value": 1}),
        ("command_run", {"argv": ["/bin/true"]}),
        ("token_create", {"name": "more"}),
        ("permit_issue", {"to": sender.user, "may": ["device_reboot"], "devices": "all"}),
    ]:
        with pytest.raises((tiebeam.Forbidden, tiebeam.InvalidParameter)) as caught:
            client.exec(job, params)
        print(f"{job}: {caught.value}")
    assert sender.outcome(alert(hung.name)) == "OK"
    spent = sender.post("rule=10-hung", [alert(second.name)])
    assert (spent.status_code, hung.host.resets, second.host.resets) == (403, RESET, [])
