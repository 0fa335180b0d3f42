"""What the tests of `POST /api/v1/alerts` share: a sender, hung machines and Alertmanager."""

import contextlib
import datetime
import json
import socket
import ssl

import httpx
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, need, new_id, wait_for
from lab.neighbour import serving
from lab.prometheus import FILES
from lab.records import wait_for_record
from lab.site import open_site

SINCE = "2026-01-05T03:07:10.123456789Z"
# A machine on loopback is only `hung` where the system ignores pings.
RULE = {"when": {"state": ["hung", "partly"]}, "do": "device_reboot"}
RESET = ["ForceRestart"]


@contextlib.contextmanager
def open_site_with_rule(folder, **options):
    with open_site(folder, **options) as site:
        site.cluster.output("device_define", {"what": "advice", "name": "10-hung", "as": RULE})
        yield site


def closed_port(site):
    """A socket that refuses connections until it listens."""
    service = site.farm.cleanup.enter_context(socket.socket())
    service.bind((site.farm.host, 0))
    return service


def hung_machine(site, name=None, **fields):
    """Its port opens at the next boot, or by `bmc.service.listen()`."""
    service = closed_port(site)
    device = {"checks": [f"port:{service.getsockname()[1]}"], "down_s": 600} | fields
    bmc = site.machine(name, device)
    bmc.service, bmc.host.at_boot = service, [service.listen]
    return bmc


class Sender:
    """The user and the token of the manual's recipe. Without `devices`, an administrator."""

    def __init__(self, cluster, devices=None, uses=20):
        number = new_id()
        self.cluster, self.user = cluster, f"alerts{number}"
        group = "exausers" if devices else "exaadm"
        cluster.output("user_create", username=self.user, userid=number, group=group)
        if devices:
            permit = {"may": ["device_reboot"], "devices": devices, "uses": uses}
            cluster.output("permit_issue", permit, to=self.user)
        self.token = cluster.output("token_create", username=self.user, name="prometheus")["token"]
        for node in cluster.nodes:
            wait_for("the token", lambda node=node: self.post("rule=10-hung", [], node).is_success)

    def client(self):
        url = self.cluster.master().url
        return tiebeam.Client(url, ca=self.cluster.ca_file, token=self.token)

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

    def notify(self, one, query="rule=10-hung", node=None, **more):
        """The row of one alert that is not refused."""
        answer = self.post(query, [one], node, **more)
        assert answer.status_code == 200, answer.text
        [row] = answer.json()
        return row

    def outcome(self, one, query="rule=10-hung", node=None, **more):
        """`skipped`, or the name of the job's result."""
        row = self.notify(one, query, node, **more)
        return self.cluster.result(row["job"]).name if row["job"] else row["state"]

    def jobs(self):
        # The history has a job only after a later entry of the log.
        wait_for_record(self.cluster, self.cluster.client.config_set("app/n", new_id()).job_id)
        return [row for row in self.cluster.client.history(user=self.user) if "job" in row]


def alert(instance, name="NodeDown", status="firing", since=SINCE):
    labels = {"alertname": name, "instance": instance}
    return {"status": status, "labels": labels, "startsAt": since, "annotations": {"a": "canary"}}


def ago(seconds):
    moment = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=seconds)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def count(cluster, state):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    texts = [httpx.get(f"{it.url}/metrics", **options).text for it in cluster.nodes if it.running]
    start = f'tiebeam_alerts_total{{state="{state}"}} '
    return sum(int(text.split(start)[1].split()[0]) for text in texts)


def alertmanager(log, host, sender, changes):
    """Serves the shipped file with the cluster's addresses, with `changes`, and with no dry run."""
    folder = log.parent
    (folder / "token").write_text(sender.token)
    text = (FILES / "alertmanager.yml").read_text()
    replacements = {f"https://10.0.0.{node.id}:20003": node.url for node in sender.cluster.nodes}
    replacements |= {
        "&dry_run=true": "",
        "/etc/prometheus/tiebeam.token": folder / "token",
        "/etc/prometheus/tiebeam-ca.crt": sender.cluster.ca_file,
    }
    for old, new in (replacements | changes).items():
        assert old in text
        text = text.replace(old, str(new))
    (folder / "alertmanager.yml").write_text(text)
    argv = [need("prometheus-alertmanager"), "--config.file=alertmanager.yml"]
    argv += ["--storage.path=data", f"--web.listen-address={host}:9093"]
    return serving([*argv, "--cluster.listen-address="], log, (host, 9093))
