"""Patroni and OpenTofu keep their locks and their state in Tiebeam."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess

import pytest

from consul.agents import Locker, losses, step
from lab import patroni
from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.databases import Writers
from lab.folders import CHECKOUT, files_with
from lab.neighbour import prepared, printed_by
from values.vault import new_password

pytestmark = pytest.mark.long
PREFIXES = {"locks": {"prefixes": ["locks/", "service/", "tfstate/"]}}
# Patroni steps down if its store is silent for `retry_timeout`, and an election must fit into that.
TIMERS = {"ttl": 30, "loop_wait": 2, "retry_timeout": 14}
LEADER = "service/shop/leader"
# An apply stays in its provisioner while the file `hold` exists.
MAIN_TF = """
terraform {
  backend "consul" {}
}
resource "terraform_data" "text" {
  triggers_replace = file("text")
  provisioner "local-exec" {
    command = "touch begun; while [ -e hold ]; do sleep 0.1; done"
  }
}
output "text" {
  value     = terraform_data.text.triggers_replace
  sensitive = true
}
"""


def test_patroni_outlasts_a_master_fails_over_and_switches_back(make_cluster, monkeypatch):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    cluster.output("general_settings", changes=PREFIXES)
    shop, master = Locker(cluster, "service/shop"), cluster.master()
    followers = [node for node in cluster.nodes if node is not master]
    with patroni.installed() as programs:
        monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
        ca_file = shutil.copyfile(cluster.ca_file, programs / "ca.crt")
        login = {"token": shop.token, "cacert": str(ca_file), "verify": True, "checks": []}
        consuls = [login | {"url": node.url} for node in (*followers, followers[0])]
        with patroni.open_patroni(TIMERS, consuls) as database:
            database.create_table()
            first, *_ = database.wait_complete()
            session = shop.holder(LEADER)
            assert session and shop.entry(LEADER)["Value"].decode() == first.name
            with Writers(database) as writers:
                master.kill9()
                cluster.master()
                index = shop.get("@/status").index
                wait_for("the leader's next report", lambda: shop.get("@/status").index > index)
                assert shop.holder(LEADER) == session, database.report(database.info())
                master.start()

                database.kill_node(first)
                wait_for("a new leader", lambda: shop.holder(LEADER) not in (session, None))
                writers.wait_for_commit()
                database.start_nodes()
                second, *_ = database.wait_complete()
                assert second is not first

                [heir] = (it["name"] for it in database.info() if it["role"] == "sync_standby")
                switch = ["switchover", "--candidate", heir, "--force"]
                printed_by("patronictl", "-c", second.folder / "patroni.yml", *switch)
                assert database.wait_complete()[0].name == heir
                writers.wait_for_commit()
            assert not writers.lost()

    causes = {"expired", f"deleted by {shop.name}"}
    wait_for("both losses", lambda: set(losses(cluster, shop)) >= causes)


class Checkout:
    """One person's folder with the configuration, whose state is at the key `path`."""

    def __init__(self, agent, folder, path):
        self.agent, self.folder = agent, folder
        self.variables = agent.environment() | {"HOME": str(folder)}
        folder.mkdir()
        (folder / "main.tf").write_text(MAIN_TF)
        self.write("first")
        self.run(f"init -backend-config=path={path.replace('@', agent.root)}")

    def write(self, text):
        (self.folder / "text").write_text(text)

    def _options(self, line):
        argv = [prepared("consul-tools") / "env/bin/tofu", *line.split()]
        variables = self.variables | {"TF_CLI_ARGS": "-no-color"}
        return {"args": argv, "cwd": self.folder, "env": variables, "stderr": subprocess.STDOUT}

    def run(self, line, status=0):
        options = {"stdout": subprocess.PIPE, "text": True, "timeout": PATIENCE}
        ended = subprocess.run(**self._options(line), stdin=subprocess.DEVNULL, **options)
        assert ended.returncode == status, ended.stdout[-3000:]
        return ended.stdout

    def apply(self, text):
        self.write(text)
        self.run("apply -auto-approve -lock-timeout=1m")

    def text(self):
        return self.run("output -raw text")

    @contextlib.contextmanager
    def applying(self, text):
        """Yields an apply that lasts until `finish`. The block's end kills it."""
        self.write(text)
        (self.folder / "hold").touch()
        options = self._options("apply -auto-approve -lock-timeout=5m")
        with (
            (self.folder / "log").open("wb") as log,
            subprocess.Popen(**options, stdout=log, process_group=0) as self.process,
        ):
            try:
                yield
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(self.process.pid, signal.SIGKILL)

    def log(self):
        return (self.folder / "log").read_text()

    def has_begun(self):
        assert self.process.poll() is None, self.log()
        return (self.folder / "begun").exists()

    def finish(self):
        (self.folder / "hold").unlink()
        assert self.process.wait(PATIENCE) == 0, self.log()


@pytest.fixture
def checkouts(cluster, tmp_path):
    """Two users with the same permit, and their state at a key. `@` is that of the permit."""
    printed_by(CHECKOUT / "tests/prepare", "consul-tools", timeout=600)
    cluster.output("general_settings", changes=PREFIXES)

    def make(path="@"):
        agents = (Locker(cluster, f"tfstate/{tmp_path.name}") for _ in range(2))
        return [Checkout(agent, tmp_path / agent.name, path) for agent in agents]

    return make


def test_of_two_applies_one_waits(cluster, checkouts):
    ann, bob = checkouts()
    with ann.applying(password := new_password()):
        wait_for("the first apply", ann.has_begun)
        with bob.applying("second"):
            wait_for("the second apply waits", lambda: "Acquiring state lock" in bob.log())
            assert "Error acquiring the state lock" in bob.run("plan", status=1)
            assert not bob.has_begun()
            ann.finish()
            wait_for("the second apply", bob.has_begun)
            bob.finish()
    assert "1 added, 0 changed, 1 destroyed" in bob.log()
    assert ann.text() == "second"
    assert ann.agent.get("@?keys").json() == [ann.agent.root]
    assert not [file for node in cluster.nodes for file in files_with(node, password)]


def test_a_colleague_forces_the_lock_of_a_dead_apply(checkouts):
    ann, bob = checkouts()
    with ann.applying("lost"):
        wait_for("the apply", ann.has_begun)
        [session] = re.findall(r"ID: +(\S+)", bob.run("plan", status=1))
        assert bob.agent.holder("@/.lock") == session
    assert "successfully unlocked" in bob.run(f"force-unlock -force {session}")
    assert ann.agent.get(f"/v1/session/info/{session}").json() == []
    # As with Consul, an apply within the session's lock delay would fail and not wait.
    own = bob.agent.session()
    take = [step(it, "@/.lock", Session=own) for it in ("lock", "delete")]
    wait_for("the delay's end", lambda: bob.agent.txn(*take).status == 200)
    bob.apply("second")
    assert ann.text() == "second"


def test_each_workspace_has_its_own_state_and_lock(checkouts):
    ann, bob = checkouts("@/web")
    bob.run("workspace new stage")
    with ann.applying("live"):
        wait_for("the apply", ann.has_begun)
        bob.apply("stage")
        ann.finish()
    assert (ann.text(), bob.text()) == ("live", "stage")
    assert ann.run("workspace list").split() == ["*", "default", "stage"]
    ann.run("workspace delete -force stage")
    assert ann.run("workspace list").split() == ["*", "default"]
    assert list(ann.agent.pairs()) == [f"{ann.agent.root}/web"]


def test_a_large_state_is_split_and_joined_again(checkouts):
    ann, bob = checkouts()
    # The state has the text twice.
    for text in ("a" * 300_000, "b" * 400_000):
        ann.apply(text)
        pieces = json.loads(ann.agent.entry("@")["Value"])["chunks"]
        assert len(pieces) == 2 and ann.agent.get("@/?keys").json() == pieces
        assert bob.text() == text
    bob.apply("small")
    assert ann.text() == "small" and ann.agent.pairs() == {}
