"""Teams, each with a group, a permit for its path, and members who have API tokens."""

import pytest
import tiebeam

from lab.cluster import PATIENCE, new_id
from lab.shell import Shell


class Person(tiebeam.Client):
    """A new user's client. `shell` is their command line."""

    def __init__(self, cluster, *groups):
        number = new_id()
        self.cluster, self.username = cluster, f"user{number}"
        account = {"userid": number, "group": "exausers", "additional_groups": groups}
        cluster.output("user_create", account, username=self.username, login_enabled=True)
        token = cluster.output("token_create", username=self.username, name="own")["token"]
        urls = [node.url for node in cluster.nodes]
        super().__init__(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)
        file = cluster.folder / f"{self.username}.token"
        file.touch(0o600)
        file.write_text(token)
        variables = cluster.cli_environment() | {"TIEBEAM_TOKEN_FILE": str(file)}
        del variables["TIEBEAM_USER"], variables["TIEBEAM_PASSWORD_FILE"]
        self.shell = Shell(variables)

    def set_groups(self, *groups):
        self.cluster.output("user_modify", username=self.username, additional_groups=groups)

    def run(self, job, /, **params):
        """Returns the result, whatever the outcome."""
        return self.exec(job, params, check=False, timeout=PATIENCE)

    def refusal(self, job, /, **params):
        """Returns the hint of a call that must be forbidden."""
        with pytest.raises(tiebeam.Forbidden) as caught:
            self.exec(job, params)
        return caught.value.hint

    def sees(self, job):
        try:
            return bool(self.info(job))
        except tiebeam.UnknownJobId:
            return False

    def listed_jobs(self):
        return {record["job"] for record in self.history() if "job" in record}

    def listed_schedules(self):
        return {row["name"] for row in self.exec("schedule_list", volatile=True).output}

    def waiting_changes(self):
        return {it["job"] for it in self.exec("cluster_info", volatile=True).output["unconfirmed"]}


def add_group(cluster, name):
    cluster.output("group_create", groupname=name, groupid=new_id())


def issue(cluster, to, *may, **params):
    """Returns the permit's number."""
    return cluster.output("permit_issue", params, to=to, may=may)["permit"]


class Team:
    """`ci` and `dana` are its members. Without `may`, it has no permit."""

    def __init__(self, cluster, name=None, may=("team",), **permit):
        self.cluster, self.name = cluster, name or f"team{new_id()}"
        self.path, self.holder = f"app/{self.name}", f"group:{self.name}"
        add_group(cluster, self.name)
        self.permit = (
            issue(cluster, self.holder, *may, paths=[self.path], **permit) if may else None
        )
        self.ci, self.dana = Person(cluster, self.name), Person(cluster, self.name)

    def definition(self, **values):
        values = {f"{self.path}/{key}": value for key, value in values.items()}
        return {"name": self.name, "values": values}

    def stored(self):
        return self.cluster.client.config_get(self.path, reveal=True)
