"""Teams that run themselves under the two-person rule. Each one's staging is exempt."""

import pytest
import tiebeam

from lab.approvals import Rule, shell_of
from lab.cluster import PATIENCE
from teams.company import add_group, issue


class Owners:
    """`dana` and `lead` are its members, and `lead` is an approver who is no auditor."""

    def __init__(self, rule, name, **permit):
        self.cluster, self.name, self.path = rule.cluster, name, f"app/{name}"
        self.staging, self.prod = f"{self.path}/staging", f"{self.path}/prod"
        add_group(self.cluster, name)
        permit |= {"paths": [self.path], "reveal": True}
        self.permit = issue(self.cluster, f"group:{name}", "team", "owner", **permit)
        self.dana, self.lead = (
            rule.user(f"dana-{name}", name),
            rule.user(f"lead-{name}", name, "leads"),
        )
        self.shell = shell_of(self.cluster, f"dana-{name}")
        for path in (self.staging, self.prod):
            self.cluster.client.config_set(f"{path}/workers", 4)

    def service(self, name="cart", may=("config_get",), **permit):
        """Dana adds a service user. Returns its client."""
        user = f"{self.name}.{name}"
        output(self.dana, "user_create", username=user, team=self.name)
        output(self.dana, "permit_issue", to=user, may=may, paths=[self.path], **permit)
        token = output(self.dana, "token_create", username=user, name="servers")["token"]
        return with_token(self.cluster, token)


class Company:
    """`rule.lea` is an auditor, and approves what the administrator does."""

    def __init__(self, cluster, **permit):
        self.cluster, self.rule = cluster, Rule(cluster)
        self.shop, self.shop2 = Owners(self.rule, "shop", **permit), Owners(self.rule, "shop2")
        self.rule.turn_on(free_paths=[self.shop.staging, self.shop2.staging])

    def remove(self, user):
        self.rule.run("user_modify", username=user, group="exausers")


def with_token(cluster, token):
    urls = [node.url for node in cluster.nodes]
    return tiebeam.Client(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)


def output(client, job, /, **params):
    return client.exec(job, params, timeout=PATIENCE).output


def refusal(client, job, /, **params):
    """The message and the hint of a call that must be forbidden."""
    with pytest.raises(tiebeam.Forbidden) as caught:
        client.exec(job, params, timeout=PATIENCE)
    return f"{caught.value} {caught.value.hint}"


def problems(client):
    return " ".join(client.exec("cluster_info", volatile=True).output["health"]["problems"])
