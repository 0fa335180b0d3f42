"""`POST /api/v1/alerts`, with Debian's Alertmanager and with webhooks made by hand."""

import contextlib
import itertools
import json
import random
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, need, own_address, wait_for
from lab.neighbour import serving
from lab.plugins import install, open_cluster
from lab.prometheus import FILES, open_prometheus
from lab.records import wait_for_record
from lab.site import open_site

SINCE = "2027-01-05T03:07:10.123456789Z"
# A machine on loopback is only `hung` where the system ignores pings.
RULE = {"when": {"state": ["hung", "partly"]}, "do": "device_reboot"}
_numbers = itertools.count(3500)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s"), size=3) as site:
        site.cluster.output("device_define", {"what": "advice", "name": "10-hung", "as": RULE})
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def hung(site):
    with socket.socket() as service:
        service.bind((site.farm.host, 0))
        bmc = site.machine(device={"checks": [f"port:{service.getsockname()[1]}"], "down_s": 600})
        bmc.host.at_boot = [service.listen]
        yield bmc


class Sender:
    """The user and the token of the manual's recipe."""

    def __init__(self, cluster, devices, may="device_reboot", uses=20):
        number = next(_numbers)
        self.cluster, self.user = cluster, f"alerts{number}"
        cluster.output("user_create", username=self.user, userid=number, group="exausers")
        cluster.output("permit_issue", to=self.user, may=[may], devices=devices, uses=uses)
        self.token = cluster.output("token_create", username=self.user, name="prometheus")["token"]
        for node in cluster.nodes:
            wait_for("the token", lambda node=node: self.post("rule=10-hung", [], node).is_success)

    def post(self, query, alerts, node=None, content=None, **more):
        tls = ssl.create_default_context(cafile=self.cluster.ca_file)
        return httpx.post(
            f"{(node or self.cluster.nodes[0]).url}/api/v1/alerts?{query}",
            content=json.dumps({"alerts": alerts} | more) if content is None else content,
            headers={"Authorization": f"Bearer {self.token}"},
            verify=tls,
            timeout=PATIENCE,
            trust_env=False,
        )

    def jobs(self):
        # The history has a job only after a later entry of the log.
        wait_for_record(
            self.cluster, self.cluster.client.config_set("app/n", next(_numbers)).job_id
        )
        return [row for row in self.cluster.client.history(user=self.user) if "job" in row]


def alert(instance, name="NodeDown", status="firing", since=SINCE):
    labels = {"alertname": name, "instance": instance}
    return {"status": status, "labels": labels, "startsAt": since, "annotations": {"a": "canary"}}


def devices(site, count):
    return [site.machine().name for _ in range(count)]


@contextlib.contextmanager
def open_alertmanager(folder, sender):
    """Has the shipped receiver, without its dry run. Yields a function that fires alerts."""
    (folder / "token").write_text(sender.token)
    text = (FILES / "alertmanager.yml").read_text()
    replacements = {f"https://10.0.0.{node.id}:20003": node.url for node in sender.cluster.nodes}
    replacements |= {
        "&dry_run=true": "",
        "/etc/prometheus/tiebeam.token": folder / "token",
        "/etc/prometheus/tiebeam-ca.crt": sender.cluster.ca_file,
        "group_wait: 30s": "group_wait: 1s",
        "group_interval: 5m": "group_interval: 3s",
        "repeat_interval: 15m": "repeat_interval: 3s",
    }
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, str(new))
    (folder / "alertmanager.yml").write_text(text)
    host = own_address()
    argv = [
        need("prometheus-alertmanager"),
        "--config.file=alertmanager.yml",
        "--storage.path=data",
    ]
    argv += [f"--web.listen-address={host}:9093", "--cluster.listen-address="]

    def fire(*instances):
        alerts = [{"labels": alert(instance)["labels"]} for instance in instances]
        url = f"http://{host}:9093/api/v2/alerts"
        httpx.post(url, json=alerts, timeout=PATIENCE, trust_env=False).raise_for_status()

    with serving(argv, folder / "alertmanager.log", (host, 9093)):
        yield fire


def count(cluster, state):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    texts = [httpx.get(f"{it.url}/metrics", **options).text for it in cluster.nodes if it.running]
    start = f'tiebeam_alerts_total{{state="{state}"}} '
    return sum(int(text.split(start)[1].split()[0]) for text in texts)


def test_a_hung_machine_is_rebooted_once_although_the_master_dies(cluster, hung, tmp_path):
    sender, master = Sender(cluster, hung.name), cluster.master()
    with open_alertmanager(tmp_path, sender) as fire:
        fire(f"{hung.name}:9100")
        wait_for("the reset", lambda: hung.host.resets)
        master.kill9()
        cluster.master()
        skipped = count(cluster, "skipped")
        wait_for("more notifications", lambda: count(cluster, "skipped") >= skipped + 4)
        master.start()
    [job] = sender.jobs()
    assert cluster.result(job["job"]).name == "OK" and hung.host.resets == ["ForceRestart"]
    wait_for_record(cluster, job["job"])
    story = cluster.cli("what-happened", hung.name).stdout
    print(f"resets: {hung.host.resets}\n$ tiebeam what-happened {hung.name}\n{story}")
    assert all(word in story for word in [sender.user, "alert NodeDown since", "token prometheus"])


def test_a_storm_starts_nothing_and_the_shipped_rule_fires(cluster, hung, tmp_path):
    sender = Sender(cluster, "all")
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
    assert cluster.result(real["job"]).name == "OK" and hung.host.resets == ["ForceRestart"]
    record = cluster.client.info(real["job"])
    assert record["reason"] == "alert NodeDown since 2027-01-05T03:07:10Z"
    assert "canary" not in str(record)


def test_each_firing_alert_has_one_job_however_it_is_delivered(site, cluster):
    names = devices(site, 4)
    sender, dice = Sender(cluster, "all", uses=1000), random.Random(127)
    times = [SINCE, "2027-01-06T00:00:00Z"]
    firing = [
        alert(f"{name}:9100", kind, since=since)
        for name in names
        for kind in "AB"
        for since in times
    ]
    resolved = [alert(name, "C", "resolved") for name in names]
    webhooks = [dice.sample(firing + resolved, dice.randint(1, 5)) for _ in range(60)]
    nodes = [dice.choice(cluster.nodes) for _ in webhooks]
    with ThreadPoolExecutor(6) as pool:
        query = "task_name=ping"
        answers = list(pool.map(lambda *args: sender.post(query, *args), webhooks, nodes))
    jobs = {}
    for webhook, answer in zip(webhooks, answers, strict=True):
        assert answer.status_code == 200, answer.text
        sent = [one for one in webhook if one in firing]
        for one, row in zip(sent, answer.json(), strict=True):
            assert jobs.setdefault(firing.index(one), row["job"]) == row["job"]
    for index, job in jobs.items():
        cluster.result(job)
        named = firing[index]["labels"]["instance"].removesuffix(":9100")
        assert cluster.client.info(job)["parameters"]["devices"] == [named]
    assert sorted(jobs.values()) == sorted(row["job"] for row in sender.jobs())
    print(
        f"{len(webhooks)} webhooks to 3 nodes: {len(jobs)} alerts, {len(set(jobs.values()))} jobs"
    )


def test_a_label_is_never_a_selector_and_one_refusal_stops_no_other(site, cluster):
    [name] = devices(site, 1)
    sender = Sender(cluster, "all")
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
    answer = sender.post("task_name=ping&max=10", alerts)
    *refused, started = answer.json()
    assert answer.status_code == 400 and {row["state"] for row in refused} == {"refused"}
    reason = cluster.client.info(started["job"])["reason"]
    assert reason.startswith("alert <b>Down  [2J é") and len(reason.encode()) <= 200


@pytest.mark.parametrize(
    ("query", "more", "status", "field"),
    [
        ("", {}, 400, "rule"),
        ("rule=10-hung&job=a_b", {}, 400, "rule"),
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
    [other] = devices(site, 1)
    sender = Sender(cluster, hung.name, uses=1)
    client = tiebeam.Client(cluster.master().url, ca=cluster.ca_file, token=sender.token)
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
    [row] = sender.post("task_name=reboot", [alert(hung.name)]).json()
    cluster.result(row["job"]).check()
    spent = sender.post("task_name=reboot", [alert(hung.name, "Again")])
    assert (spent.status_code, hung.host.resets) == (403, ["ForceRestart"])


def test_an_alert_starts_the_job_of_a_plugin_once(tmp_path):
    with open_cluster(tmp_path, size=1) as cluster:
        runs = cluster.exchange / "runs"
        job = {"kind": "act", "writes": [str(cluster.exchange)], "script": f"echo ran >> {runs}"}
        install(cluster, "shop", flush=job | {"groups": ["exausers"]})
        sender = Sender(cluster, "all")
        [first] = sender.post("job=shop_flush", [alert("web1")]).json()
        assert first["state"] == "started"
        cluster.result(first["job"]).check()
        [again] = sender.post("job=shop_flush", [alert("web1")]).json()
        assert again["job"] == first["job"]
        assert runs.read_text() == "ran\n"
