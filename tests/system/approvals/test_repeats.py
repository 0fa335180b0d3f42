"""A command that the rule has refused is repeated: one change has one request and one approval."""

import json
import re
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.approvals import (
    REFUSAL,
    ask,
    asked_in,
    grant,
    listed,
    new_value,
    reject,
    shell_of,
    state_of,
)
from lab.cluster import PASSWORD, wait_for
from lab.records import wait_for_record
from sign_on.logins import files_with

COMMANDS = {
    "import": "config import {file} --path {path} --yes",
    "delete": "config delete {path}/{key} --yes",
    "secret": "config set {path}/key {secret} --secret",
    "import of a secret": "config import {secret_file} --path {path} --yes",
    "definition": "cluster apply {site} --yes",
    "definition with a secret": "cluster apply {secret_site} --secrets {secrets} --yes",
}


class Change:
    """A command that changes a path of its own, and has variants that change it differently."""

    def __init__(self, rule, folder, kind):
        self.rule, self.folder, self.kind = rule, folder, kind
        self.path = new_value()["path"]
        rule.run("config_schema_set", path=self.path, secrets=[f"{self.path}/key"])
        self.reset()

    def reset(self, port=0):
        self.before = {"port": port, "a": 0, "b": 0, "key": "first-secret"}
        self.rule.run("config_set", path=self.path, value=self.before)

    def value(self):
        return self.rule.cluster.client.config_get(self.path, reveal=True)

    def secret(self, variant):
        return f"canary-{self.path[-4:]}-{variant}"

    def line(self, variant):
        secret = self.secret(variant)
        files = {
            "file": {"port": variant},
            "secret_file": {"key": secret},
            "site": {"values": {f"{self.path}/port": variant}},
            "secret_site": {"values": {f"{self.path}/key": {"$secret": "key"}}},
            "secrets": {"key": secret},
        }
        for name, content in files.items():
            (self.folder / f"{name}.json").write_text(json.dumps(content))
        names = {name: self.folder / f"{name}.json" for name in files}
        return COMMANDS[self.kind].format(path=self.path, key=variant, secret=secret, **names)

    def run(self, flags="", status=0, variant="a", user="admin"):
        shell = shell_of(self.rule.cluster, user)
        shell.terminal = False
        return shell(f"{self.line(variant)} {flags}", status)

    def request(self, flags="", **options):
        """Returns the plan for which the refused command asks."""
        printed = self.run(flags, 3, **options)
        assert REFUSAL in printed and self.value() == self.before
        return asked_in(printed)


@pytest.fixture
def change(request, rule, tmp_path):
    return Change(rule, tmp_path, request.param)


@pytest.fixture(scope="module")
def colleague(rule):
    rule.user("ann", "exaadm")
    return "ann"


def changes(*kinds):
    return pytest.mark.parametrize("change", kinds, indirect=True)


@changes(*COMMANDS)
def test_one_change_has_one_request_and_uses_its_approval(cluster, rule, admin, change):
    earlier = set(listed(rule.lea))
    planned = change.request()
    assert change.request() == planned and set(listed(rule.lea)) - earlier == {planned}
    grant(rule.lea, planned)
    change.run()
    assert change.value() != change.before and state_of(admin, planned) == "applied"
    assert set(listed(rule.lea)) == earlier
    if "secret" in change.kind:
        assert not files_with(cluster, change.value()["key"])


@changes(*COMMANDS)
def test_an_approval_covers_no_other_change_and_no_other_user(rule, admin, change, colleague):
    grant(rule.lea, planned := change.request())
    others = [change.request(variant="b"), change.request(user=colleague)]
    others.append(change.request("--confirm-within 10m"))
    if change.kind.startswith("definition"):
        others.append(change.request("--prune"))
    assert len({planned, *others}) == 1 + len(others)
    assert state_of(admin, planned) == "approved"


@changes("import", "secret", "definition")
def test_a_rejected_a_used_and_a_stale_plan_are_asked_for_again(rule, change):
    grant(rule.lea, rejected := change.request())
    reject(rule.lea, rejected)
    grant(rule.lea, used := change.request())
    change.run()
    change.reset()
    grant(rule.lea, stale := change.request())
    change.before |= {"port": 1, "key": "second-secret"}
    rule.run("config_set", path=change.path, value=change.before)
    stale_and_waiting = change.request()
    change.reset(port=2)
    assert len({rejected, used, stale, stale_and_waiting, change.request()}) == 5


@changes("import", "definition")
def test_an_approved_revert_is_not_left_out(rule, admin, change):
    grant(rule.lea, planned := change.request("--confirm-within 10m"))
    assert planned not in (change.request(), change.request("--confirm-within 20m"))
    change.run("--confirm-within 10m")
    assert state_of(admin, planned) == "applied"


@changes("definition")
def test_a_pipeline_goes_on_with_its_request_unless_that_was_lengthened(rule, admin, change):
    def wait():
        return asked_in(change.run("--wait-for-approval 1s", 5))

    for_sunday = wait()
    assert wait() == for_sunday
    ask(admin, for_sunday, ttl_s=7 * 86_400)
    grant(rule.lea, for_sunday)
    planned = wait()
    assert planned != for_sunday and change.value() == change.before
    grant(rule.lea, planned)
    change.run("--wait-for-approval 1s")
    assert [state_of(admin, it) for it in (planned, for_sunday)] == ["applied", "approved"]


@changes("definition")
@pytest.mark.parametrize("takes_earlier", [False, True])
def test_a_pipeline_asks_anew_if_its_request_expires_first(rule, admin, change, takes_earlier):
    long_wait = "--wait-for-approval 24h"
    expiring = asked_in(change.run("--wait-for-approval 1s", 5))
    earlier = set(listed(rule.lea))
    with ThreadPoolExecutor() as pool:
        pipeline = pool.submit(change.run, long_wait)
        (planned,) = wait_for("a new request", lambda: set(listed(rule.lea)) - earlier)
        taken, other = (expiring, planned) if takes_earlier else (planned, expiring)
        grant(rule.lea, taken)
        pipeline.result()
    assert state_of(admin, taken) == "applied" != state_of(admin, other)

    # An approved request needs no wait.
    change.reset()
    grant(rule.lea, approved := change.request())
    change.run(long_wait)
    assert state_of(admin, approved) == "applied"


@changes("definition")
def test_a_named_plan_waits_for_its_own_approval(rule, admin, change):
    earlier = change.request()
    named = re.search(r"--plan (\S+)", change.run("--dry-run"))[1]
    grant(rule.lea, earlier)
    change.run(f"--plan {named} --wait-for-approval 1s", 5)
    assert state_of(admin, earlier) == "approved" and change.value() == change.before


def test_a_new_secret_needs_one_approval_and_is_never_in_clear(cluster, rule, admin):
    path, secret, shell = new_value()["path"], "canary-of-a-new-secret", shell_of(cluster)
    line = f"config set {path} {secret} --secret"
    planned = asked_in(shell(line, 3))
    assert asked_in(shell(line, 3)) == planned and listed(rule.lea)[planned]["name"] == "config_set"
    assert secret not in shell_of(cluster, "lea")(f"approve {planned} --yes")
    assert not cluster.exec("config_get", path=path).ok
    shell(line)
    assert admin.config_get(path, reveal=True) == secret != admin.config_get(path)
    wait_for_record(cluster, rule.run("config_set", new_value()).job_id)
    assert not files_with(cluster, secret)


def test_a_likely_secret_without_its_flag_enters_no_request(cluster, rule):
    earlier, value = listed(rule.lea), "canary-without-the-flag-9"
    assert "--secret" in shell_of(cluster)(f"config set app/prod/db_password {value}", 2)
    assert listed(rule.lea) == earlier and not files_with(cluster, value)


def follow_hints(cluster, line, printed, secret):
    """Runs each command that `line` has printed. `lea` approves."""
    admin, lea = shell_of(cluster), shell_of(cluster, "lea")
    for hint in re.findall(r"tiebeam (approval request \S+)", printed):
        admin(hint)
        printed += f"\ntiebeam approve {hint.split()[-1]}"
    lea(f"approve {asked_in(printed)} --yes")
    if hint := re.search(r"tiebeam (apply [^`\n]+)", printed):
        admin(hint[1].replace("VALUE", shlex.quote(secret)))
    elif hint := re.search(r"(?:command with|--dry-run by) (--plan \S+)", printed):
        admin(f"{line.removesuffix(' --dry-run')} {hint[1]}")
    else:
        assert re.search("repeat this (command|without --dry-run)", printed), printed
        admin(line.replace("--dry-run", "--yes"))


@changes(*COMMANDS)
def test_the_hints_of_a_refusal_work(cluster, change):
    line = change.line("a")
    follow_hints(cluster, line, shell_of(cluster)(line, 3), change.secret("a"))
    assert change.value() != change.before


@changes(*(kind for kind in COMMANDS if kind != "delete"))
def test_the_hints_of_a_dry_run_work(cluster, change):
    line = change.line("a").rpartition(" --")[0] + " --dry-run"
    follow_hints(cluster, line, shell_of(cluster)(line), change.secret("a"))
    assert change.value() != change.before


def test_the_hints_of_a_plan_with_a_secret_parameter_work(cluster, rule):
    rule.user("bob", "exausers")
    line = f"plan user_passwd username: bob password: {PASSWORD * 2}"
    follow_hints(cluster, line, shell_of(cluster)(line), PASSWORD * 2)
    cluster.connect("bob", PASSWORD * 2).login()
