"""A job waits only for its own locks, and says for whom."""

import contextlib
import json
import subprocess
import time
from pathlib import Path

import pytest

from lab.approvals import in_hours
from lab.cluster import wait_for
from lab.follower import following
from lab.shop import hold
from lab.watchers import metrics

LOCK = "write plugin/shop/tables"


@pytest.fixture(scope="module")
def admin(cluster):
    values = {"shop": {"port": 0}, "mail": {"relay": 0}, "payroll": {"bonus": 0}}
    for name, value in values.items():
        cluster.client.config_set(f"app/{name}", value)
    return cluster.client


@pytest.fixture(scope="module")
def alice(cluster):
    client = cluster.user("alice", "exausers")
    cluster.output("permit_issue", to="alice", may=["config_undo"], paths=["app/mail"])
    return client


@pytest.fixture(scope="module")
def robert(cluster):
    return cluster.user("robert", "exausers")


def change(client, path, **options):
    return client.config_set(path, str(time.time_ns()), **options)


def stage(client, job):
    return client.info(job)["stage"]


def change_user(cluster, name):
    for is_enabled in (False, True):
        cluster.output("user_modify", username=name, login_enabled=is_enabled)


@pytest.mark.usefixtures("robert")
@pytest.mark.parametrize("name", ["config_undo", "config_rollback", "cluster_apply"])
def test_a_change_that_waits_holds_up_no_other_path(cluster, admin, gate, name):
    revision = change(admin, "app/shop/port").revision
    params = {
        "config_undo": {"revision": revision},
        "config_rollback": {"revision": revision - 1},
        "cluster_apply": {"definition": {"values": {f"app/shop/v{n}": n for n in range(70)}}},
    }[name]
    hold(cluster, gate, "shop_renumber")
    assert admin.exec(name, params, dry_run=True).plan["diff"]
    job = cluster.start(name, params)
    change_user(cluster, "robert")
    admin.config_set("app/mail/relay", name)
    change(admin, "app/mail/relay", confirm_within_s=1)
    wait_for("the revert", lambda: admin.config_get("app/mail/relay") == name)
    assert stage(admin, job) == "submitted"
    gate.open()
    assert cluster.result(job).check().revision


def test_the_way_back_on_another_path_does_not_wait(cluster, admin, gate):
    holder = hold(cluster, gate, "shop_renumber")
    before = admin.config_get("app/mail")
    for name, more, back in [("config_undo", {}, 0), ("config_rollback", {"path": "app/mail"}, 1)]:
        cluster.output(name, more, revision=change(admin, "app/mail/relay").revision - back)
        assert admin.config_get("app/mail") == before
    assert stage(admin, holder) == "executed"


def test_a_dry_run_of_a_plugin_holds_no_lock(cluster, admin, gate):
    job = admin.start("shop_renumber", gate.params, dry_run=True)
    wait_for("the dry run", lambda: stage(admin, job) == "executed")
    change(admin, "app/shop/port")
    assert stage(admin, job) == "executed"


def test_a_rollback_that_waits_keeps_later_changes(cluster, admin, gate):
    schema = {"properties": {"key": {"secret": True}}}
    cluster.output("config_schema_set", path="app/vault", schema=schema)
    admin.config_set("app/vault", {"key": "first", "gone": 1})
    good = admin.config_set("app/shop/port", "good").revision
    change(admin, "app/shop/port")
    hold(cluster, gate, "shop_renumber")
    job = cluster.start("config_rollback", revision=good)
    later = {"key": "second", "new": {"empty": {}, "nothing": None}}
    admin.config_set("app/vault", later)
    newcomer = cluster.user("newcomer", "exausers")
    gate.open()
    assert "app/vault/key: was changed while" in str(cluster.result(job).check().warnings)
    assert admin.config_get("app/shop/port") == "good"
    assert cluster.output("config_get", path="app/vault", reveal=True) == later
    newcomer.login()


def test_a_rollback_that_waits_keeps_a_later_key_of_a_new_map(cluster, admin, gate):
    good = change(admin, "app/shop/port").revision
    hold(cluster, gate, "shop_renumber")
    values = {"app/shop/port": "bad", "app/fresh/earlier": 1}
    earlier = cluster.start("cluster_apply", definition={"values": values})
    job = cluster.start("config_rollback", revision=good)
    admin.config_set("app/fresh/later", 2)
    gate.open()
    assert cluster.result(earlier).check().revision
    warnings = cluster.result(job).check().warnings
    assert admin.config_get("app").get("fresh") == {"later": 2}
    assert "app/fresh/later: was changed while" in str(warnings)


@pytest.mark.parametrize("path", ["app/shop", None])
def test_a_rollback_follows_an_earlier_job_on_its_path(cluster, admin, gate, path):
    good = admin.config_set("app/shop", {"port": f"before {path}"}).revision
    holder = hold(cluster, gate, "shop_renumber")
    job = cluster.start("config_rollback", revision=good, path=path)
    gate.open()
    assert cluster.result(holder).check().revision
    cluster.result(job).check()
    assert admin.config_get("app/shop") == {"port": f"before {path}"}


@pytest.mark.parametrize("dry_run", [False, True])
def test_a_refused_undo_or_revert_shows_no_path(admin, alice, dry_run):
    made = change(admin, "app/payroll/bonus", confirm_within_s=3600)
    calls = {"config_undo": {"revision": made.revision}, "config_revert": {"job_id": made.job_id}}
    refused = [alice.exec(*call, dry_run=dry_run, check=False) for call in calls.items()]
    allowed = admin.exec("config_revert", calls["config_revert"])
    assert admin.info(allowed.job_id)["scheduling"]["locks"] == ["write app/payroll/bonus"]
    assert [result.name for result in refused] == ["DECLINED", "FAILED"]
    assert "payroll" not in str([alice.info(result.job_id) for result in refused])
    own = alice.exec("config_undo", {"revision": change(admin, "app/mail/relay").revision})
    assert alice.info(own.job_id)["scheduling"]["locks"] == ["write app/mail/relay"]


def test_a_job_names_its_blocker_to_those_who_may_see_it(cluster, admin, alice, robert, gate):
    holder = hold(cluster, gate, client=robert)
    job, own = (user.start("shop_patch", gate.params) for user in (alice, robert))
    cause = {"cause": "lock", "lock": LOCK, "state": "running"}
    for waiting in (admin.info(job)["waiting"], robert.info(own)["waiting"]):
        assert waiting.items() >= cause.items()
        assert (waiting["blocker"]["job"], waiting["blocker"]["user"]) == (holder, "robert")
    assert alice.info(job)["waiting"].items() >= (cause | {"blocker": None}).items()
    assert "waiting" not in admin.info(holder)

    for name, client in [("admin", admin), ("alice", alice)]:
        late = client.exec("shop_patch", gate.params, start_within_s=1, check=False)
        texts = [cluster.cli(verb, job, user=name).stdout for verb in ("show", "what-happened")]
        for text in [*texts, late.description, json.dumps(client.info(job))]:
            text = " ".join(text.split())
            assert f"blocks the lock `{LOCK}`" in text
            for word in (f"job {holder} ", "robert", "shop_migrate"):
                assert (word in text) == (client is admin), text


def test_a_terminal_and_the_metrics_show_the_wait(cluster, gate):
    def queue():
        now = metrics(cluster, cluster.nodes[0])
        return now["waiting_jobs"], now["oldest_wait_seconds"] > 0

    holder = hold(cluster, gate)
    assert queue() == (0, False)
    with following(cluster, "exec", "shop_patch", f"gate={gate.path}", terminal=True) as shown:
        shown.until(f"waits for job {holder} (shop_migrate) of admin")
        wait_for("the wait is measured", lambda: queue() == (1, True))
        gate.open()
        shown.until()
    assert queue() == (0, False)


def test_the_earlier_limit_ends_a_job(cluster, admin, gate):
    hold(cluster, gate)
    flags = ["shop_patch", f"gate={gate.path}", "--start-within", 1]
    waits = [(cluster.cli("start", *flags).stdout.strip(), "start_within_s")]
    for options, words in [
        ({"start_within_s": 1, "deadline_s": 3600}, "start_within_s"),
        ({"start_within_s": 3600, "deadline_s": 1}, "deadline passed while it waited"),
        ({"deadline_s": 1}, "deadline passed while it waited"),
    ]:
        waits.append((admin.start("shop_patch", gate.params, **options), words))
    running = admin.start("shop_report", gate.params, start_within_s=3600, deadline_s=1)
    for job, words in waits:
        result = cluster.result(job)
        assert result.name == "TIMEOUT" and words in result.description
        assert not admin.info(job)["commands"]
    assert cluster.result(running).name == "TIMEOUT"


def test_a_change_of_the_user_declines_a_job_with_a_window(cluster, alice, robert, gate):
    hold(cluster, gate)
    jobs = [user.start("shop_patch", gate.params, start_within_s=3600) for user in (robert, alice)]
    jobs.append(robert.start("shop_patch", gate.params))
    change_user(cluster, "robert")
    cluster.output("group_create", groupname="buyers", groupid=3400)
    cluster.output("user_modify", username="alice", additional_groups=["buyers"])
    gate.open()
    assert [cluster.result(job).name for job in jobs] == ["DECLINED", "OK", "OK"]


def test_one_command_cancels_many_jobs(cluster, admin, alice, robert, gate):
    def cancel(*arguments, status=0, user="admin"):
        ended = cluster.cli("cancel", "--json", *arguments, user=user, check=False)
        assert ended.returncode == status, ended.stderr
        return json.loads(ended.stdout)

    holder = hold(cluster, gate, client=robert)
    first, second, third, *rest = (robert.start("shop_patch", gate.params) for _ in range(5))
    rest.append(robert.start("shop_patch", gate.params, not_before=in_hours(1)))
    other = alice.start("shop_patch", gate.params)
    assert cancel(first, second) == {first: "cancelled", second: "cancelled"}
    done = change(admin, "app/mail/relay").job_id
    assert cancel(done, third, status=1) == {done: "too_late", third: "cancelled"}
    assert cancel("--waiting-of", "robert", user="alice") == {}
    assert cancel("--waiting-of", "robert") == dict.fromkeys(rest, "cancelled")
    gate.open()
    assert cluster.result(holder).ok and cluster.result(other).ok


def test_the_supervisor_of_a_plugin_reads_no_foreign_process(cluster, gate):
    foreign = 200
    with contextlib.ExitStack() as stack:
        for _ in range(foreign):
            stack.callback(stack.enter_context(subprocess.Popen(["sleep", "900"])).kill)
        wait_for("no earlier run", lambda: not cluster.nodes[0].shims())
        hold(cluster, gate, "shop_report")
        [shim] = cluster.nodes[0].shims()

        def count(file, key):
            return int(Path(f"/proc/{shim}/{file}").read_text().split(f"\n{key}:")[1].split()[0])

        def sleeps():
            return count("status", "voluntary_ctxt_switches")

        slept, read = sleeps(), count("io", "syscr")
        wait_for("some measurements", lambda: sleeps() >= slept + 4 and count("io", "syscr") > read)
        assert (count("io", "syscr") - read) / (sleeps() - slept) < foreign / 2
