"""Alerts that start the job of a plug-in. No probe confirms these, so every guard shows."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from devices.alerting import Sender, ago, alert
from lab.plugins import install, open_cluster

FLUSH = "job=shop_flush"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c")) as cluster:
        script = f"echo ran >> {cluster.exchange / 'runs'}"
        job = {"kind": "act", "writes": [str(cluster.exchange)], "script": script}
        install(cluster, "shop", flush=job | {"groups": ["exausers"]})
        yield cluster


@pytest.fixture
def sender(cluster):
    return Sender(cluster, "all")


def runs(cluster):
    file = cluster.exchange / "runs"
    return len(file.read_text().splitlines()) if file.exists() else 0


def test_an_alert_starts_the_job_of_a_plugin_once(cluster, sender):
    before, first = runs(cluster), sender.notify(alert("once"), FLUSH)
    assert first["state"] == "started"
    cluster.result(first["job"]).check()
    assert sender.notify(alert("once"), FLUSH)["job"] == first["job"]
    assert runs(cluster) == before + len(cluster.nodes)


def test_each_firing_alert_has_one_job_however_it_is_delivered(cluster, sender):
    dice = random.Random(127)
    firing = [alert(f"web{number}:9100", kind) for number in range(4) for kind in "ABC"]
    resolved = [alert(f"web{number}", "D", "resolved") for number in range(4)]
    webhooks = [dice.sample(firing + resolved, dice.randint(1, 5)) for _ in range(60)]
    nodes = [dice.choice(cluster.nodes) for _ in webhooks]
    with ThreadPoolExecutor(6) as pool:
        answers = list(pool.map(lambda *args: sender.post(FLUSH, *args), webhooks, nodes))
    jobs = {}
    for webhook, answer in zip(webhooks, answers, strict=True):
        assert answer.status_code == 200, answer.text
        sent = [one for one in webhook if one in firing]
        for one, row in zip(sent, answer.json(), strict=True):
            assert jobs.setdefault(firing.index(one), row["job"]) == row["job"]
    for job in jobs.values():
        cluster.result(job).check()
    assert len(jobs) == len(firing)
    assert sorted(jobs.values()) == sorted(row["job"] for row in sender.jobs())


def test_a_part_of_a_refused_storm_is_refused_and_no_other_group_waits(cluster, sender):
    storm, group = [alert(f"rack{number}") for number in range(6)], {"alertname": "NodeDown"}
    for part in (storm, storm[:1], storm[1:]):
        answer = sender.post(FLUSH, part, groupLabels=group)
        assert answer.status_code == 409, answer.text
    assert sender.jobs() == []
    assert sender.outcome(alert("b1"), FLUSH, groupLabels=group | {"site": "b"}) == "OK"
    assert sender.outcome(alert("b2"), f"{FLUSH}&max=6", groupLabels=group) == "OK"
    assert Sender(cluster, "all").outcome(alert("b3"), FLUSH, groupLabels=group) == "OK"
    assert sender.post(FLUSH, storm[:1], groupLabels=group).status_code == 409


def test_a_cut_webhook_is_remembered_as_a_storm(sender):
    assert sender.post(FLUSH, [alert("cut")], truncatedAlerts=200).status_code == 409
    assert sender.post(FLUSH, [alert("cut")]).status_code == 409


def test_grafanas_own_alerts_start_nothing(sender):
    names = ["DatasourceError", "DatasourceNoData", "TestAlert", "TestAlerts"]
    answer = sender.post(FLUSH, [alert("grafana", name) for name in names])
    assert answer.status_code == 200
    assert [row["state"] for row in answer.json()] == ["skipped"] * 3 + ["started"]
    sender.cluster.result(answer.json()[-1]["job"]).check()
    assert len(sender.jobs()) == 1


def test_an_alert_that_begins_again_needs_a_resolution_in_between(sender):
    first, second, third = ago(300), ago(200), ago(100)
    assert sender.outcome(alert("again", since=first), FLUSH) == "OK"
    assert sender.outcome(alert("again", since=second), FLUSH) == "skipped"
    assert sender.outcome(alert("beside", since=second), FLUSH) == "OK"
    assert sender.post(FLUSH, [alert("beside", status="resolved", since=second)]).json() == []
    assert sender.outcome(alert("again", since=second), FLUSH) == "skipped"
    assert sender.post(FLUSH, [alert("again", status="resolved", since=second)]).json() == []
    assert sender.outcome(alert("again", since=third), FLUSH) == "OK"
    assert len(sender.jobs()) == 3


def test_a_dry_run_does_not_hold_the_real_job_back(sender):
    assert sender.notify(alert("tried", since=ago(300)), f"{FLUSH}&dry_run=true")["job"]
    assert sender.outcome(alert("tried", since=ago(200)), FLUSH) == "OK"
