"""A master of this build in a cluster below the floor, which is the last release's feature level.

Each cluster begins with release c3dd9765, whose level is 23.
"""

import json
import time
from types import SimpleNamespace

import pytest
import tiebeam

from lab.approvals import Rule, in_hours
from lab.cluster import PATIENCE, Cluster, program, wait_for
from lab.databases import Writers
from lab.systemctl import UNIT, Systemctl
from lab.templates import HELD_TIMEOUT_S, holding
from network.clients import beside
from network.nodes import COMMANDS
from upgrade.steps import (
    ConfigWriter,
    lead,
    level,
    open_released_site,
    refusal,
    runs,
    start_upgraded,
    upgrade,
    version,
    wait_for_commits,
    wait_for_refusal,
)

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
OLD_LEVEL = 23
ONCE = {"path": "app/once", "value": 1}


@pytest.fixture
def site(level_23, tmp_path_factory):
    with open_released_site(tmp_path_factory.mktemp("c"), level_23) as site:
        yield site


@pytest.fixture
def old_cluster(level_23, tmp_path_factory):
    """Does not run yet."""
    cluster = Cluster(tmp_path_factory.mktemp("c"), 3, COMMANDS)
    for node in cluster.nodes:
        node.program = level_23
    return cluster


def wait_for_new_level(cluster):
    wait_for("the new level", lambda: level(cluster) > OLD_LEVEL)


def test_node_restart_upgrades_all_nodes_through_an_election(site):
    cluster = site.cluster
    first, second, third = site.nodes
    database = site.create()
    lead(database, first)

    def wait_for_end_of(node):
        wait_for(f"{node.name} ends", lambda: not node.running or restart.done())
        assert not node.running, restart.result()

    with Writers(database) as sql:
        restart = beside(cluster.cli, "-j", "node", "restart", "--nodes", "all", limit=600)
        wait_for_end_of(second)
        start_upgraded(second)
        # The job waits for this node during the elections.
        wait_for_end_of(third)
        cluster.output("master_change", nids=[second.id])
        second.kill9()
        second.start()
        cluster.output("master_change", nids=[second.id])
        wait_for_refusal(cluster, [first, third])
        assert first.running and database.primary() is first
        start_upgraded(third)
        wait_for_end_of(first)
        assert level(cluster) == OLD_LEVEL and database.primary() is not first
        sql.wait_for_commit()
        start_upgraded(first)
        output = json.loads(restart.result(PATIENCE).stdout)

    new = {"result": "ok", "version": version(program("tiebeamd"))}
    assert output == dict.fromkeys(["11", "12", "13"], new)
    assert all(runs(node, program("tiebeamd")) for node in site.nodes)
    wait_for_new_level(cluster)
    cluster.client.config_set("app/after", 1)
    assert not sql.lost()


def test_a_rolling_upgrade_with_a_failover_loses_nothing(site):
    cluster = site.cluster
    last, *others = site.nodes
    database = site.create()
    # The clients call again while the master refuses, but not for ever.
    timeouts = (tiebeam.TooBusy, tiebeam.AnswerLost)
    with (
        Writers(database) as sql,
        ConfigWriter(cluster, "app/a", timeouts) as first,
        ConfigWriter(cluster, "app/b", timeouts) as second,
    ):
        writers = [sql, first, second]
        lead(database, last, writers)
        for node in others:
            upgrade(cluster, node, writers=writers)
        database.wait_complete()
        cluster.output("master_change", nids=[others[0].id])
        wait_for_refusal(cluster, [last])

        site.kill_node(last)
        database.primary(other_than=last)
        sql.wait_for_commit()
        assert level(cluster) == OLD_LEVEL

        start_upgraded(last)
        wait_for_new_level(cluster)
        wait_for_commits(writers)

    assert not sql.lost()
    for node in site.nodes:
        # Only the master answers, so each node shows its own copy in turn.
        cluster.output("master_change", nids=[node.id])
        for writer in (first, second):
            assert cluster.client.config_get(writer.path).items() >= writer.acknowledged.items()
        report = cluster.output("history_verify")
        assert report["ok"] and report["complete"], report
    changes = len(first.acknowledged) + len(second.acknowledged)
    print(f"{changes} changes, {len(sql.acknowledged)} commits")


def test_a_node_that_is_off_holds_changes_back_until_its_removal(old_cluster):
    first, second, off = old_cluster.nodes
    with old_cluster as cluster:
        off.stop()
        upgrade(cluster, first)
        cluster.output("master_change", nids=[first.id])
        cluster.output("node_wait_ready", nids=[second.id])
        cluster.output("node_wait_offline", nids=[off.id])
        wait_for_refusal(cluster, [second, off])
        # An old node would have to apply the removal.
        assert second.name in refusal(cluster, "node_remove", nid=off.id)

        upgrade(cluster, second)
        cluster.output("node_wait_offline", nids=[off.id])
        wait_for_refusal(cluster, [off])
        refused = cluster.cli("config", "set", "app/port", 1, "--retry-for", 10, check=False)
        assert refused.returncode and off.name in refused.stderr
        for online in ([second.id], [second.id, off.id]):
            refusal(cluster, "node_remove", nid=online, force=True)
        assert (cluster.voters(), level(cluster)) == ([11, 12, 13], OLD_LEVEL)

        cluster.cli("node", "remove", off.id)
        wait_for_new_level(cluster)
        cluster.cli("config", "set", "app/port", 2)
        assert cluster.client.config_get("app") == {"port": 2}


def test_a_second_person_approves_the_removal(old_cluster):
    *upgraded, off = old_cluster.nodes
    with old_cluster as cluster:
        rule = Rule(cluster).turn_on()
        for node in cluster.nodes:
            node.kill9()
        start_upgraded(*upgraded)
        cluster.output("node_wait_offline", nids=[off.id])
        wait_for("a problem", lambda: "Upgrade n13," in str(cluster.output("cluster_info")))
        rule.run("node_remove", nid=off.id)
        wait_for_new_level(cluster)


def test_stored_jobs_and_schedules_pause_and_go_on(old_cluster, tmp_path):
    first, second, last = old_cluster.nodes
    units = [Systemctl(node) for node in (first, second)]
    ticks = tmp_path / "ticks"
    ticks.touch()
    tick = {"argv": ["/bin/sh", "-c", f"echo >>{ticks}"], "nodes": [first.id]}

    def restarts():
        return [unit.verbs().count("restart") for unit in units]

    with old_cluster as cluster:
        admin = cluster.client
        cluster.output(
            "schedule_add", name="tick", cron="* * * * * *", job="command_run", params=tick
        )
        wait_for("a run of the schedule", ticks.read_text)
        with holding(units[0].gate):
            service = {"service": UNIT, "timeout_s": HELD_TIMEOUT_S}
            running = cluster.start("service_restart", service, nodes=[11, 12], batch=1)
            wait_for("the first restart", lambda: restarts() == [1, 0])
            waiting = cluster.start("service_stop", service, nodes=[first.id])
            wait_for("the lock", lambda: admin.info(waiting).get("waiting"))
            due = time.time() + 20
            change = {"path": "app/deferred", "value": 1}
            deferred = admin.start("config_set", change, not_before=in_hours(20 / 3600))
            for node in cluster.nodes:
                node.kill9()
            start_upgraded(first, second)
            last.start()
            wait_for_refusal(cluster, [last])

        jobs, count = [running, waiting, deferred], len(ticks.read_text())
        # Without the pause, each of them would have gone on by then.
        time.sleep(max(due - time.time(), 0) + 5)
        assert not any(map(admin.finished, jobs))
        assert admin.info(running)["waiting"]["cause"] == "upgrade"
        assert restarts() == [1, 0] and "stop" not in units[0].verbs()
        # A node still runs the one command that the old master has given it.
        assert len(ticks.read_text()) <= count + 1

        upgrade(cluster, last)
        for job in jobs:
            cluster.result(job).check()
        assert restarts() == [1, 1] and units[0].verbs().count("stop") == 1
        assert admin.config_get("app/deferred") == 1
        wait_for("more runs of the schedule", lambda: len(ticks.read_text()) > count + 2)


@pytest.fixture(scope="module")
def held(level_23, tmp_path_factory):
    """A cluster whose n13 was off during the upgrade, and what the release had begun in it."""
    with open_released_site(tmp_path_factory.mktemp("c"), level_23) as site:
        cluster, admin = site.cluster, site.cluster.client
        *upgraded, off = site.nodes
        held = SimpleNamespace(cluster=cluster, database=site.create(nodes=upgraded))
        site.add_directory_store()
        held.scheduled = site.create("books", nodes=upgraded)
        schedule = {"backup_name": "full", "backup_volume_name": "depot", "level": 0}
        held.scheduled.exec("db_backup_add_schedule", **schedule, minute="*", hour="*").check()
        cluster.output("config_schema_set", path="app/secret", schema={"secret": True})
        admin.config_set("app/secret", "word")
        held.token = cluster.output("token_create", name="laptop")["token"]
        cluster.user("kim", "exausers")
        permit = {"to": "kim", "may": ["config_get"], "paths": ["app"]}
        held.permit = cluster.output("permit_issue", permit)["permit"]
        held.deferred = admin.start("config_set", ONCE, not_before=in_hours(1))
        held.once = admin.exec("config_set", ONCE, request_id="once").job_id
        admin.config_set("app/trial", dict.fromkeys(["confirmed", "reverted", "expired"], "old"))

        def try_out(name, seconds):
            return admin.config_set(f"app/trial/{name}", "new", confirm_within_s=seconds).job_id

        held.confirmed, held.reverted = try_out("confirmed", 3600), try_out("reverted", 3600)
        off.pause()
        held.in_doubt = admin.start(
            "service_restart", {"service": UNIT, "nodes": [off.id]}, deadline_s=10
        )
        assert cluster.result(held.in_doubt).name == "INDETERMINATE"
        off.kill9()
        try_out("expired", 30)
        for node in upgraded:
            node.kill9()
        start_upgraded(*upgraded)
        wait_for_refusal(cluster, [off])
        yield held
        wait_for_refusal(cluster, [off])


@pytest.mark.parametrize(
    ("job", "params"),
    [
        ("config_undo", {"revision": 1}),
        ("command_run", {"argv": ["/bin/true"]}),
        ("token_create", {"name": "new"}),
        ("db_stop", {"db_name": "shop"}),
        ("node_token", {}),
    ],
)
def test_other_jobs_are_refused(held, job, params):
    assert "n13" in refusal(held.cluster, job, **params)


def test_reads_are_answered(held):
    admin = held.cluster.client
    assert admin.config_get("app/secret", reveal=True) == "word"
    assert held.cluster.output("config_get", path="app/once") == 1
    assert admin.values(["app/once"])
    assert held.cluster.cli("config", "get", "app/once").stdout == "1\n"
    assert "Upgrade n13" in held.cluster.cli("status", check=False).stdout


def test_a_repeated_request_gets_the_job_that_the_old_master_ran(held):
    assert held.cluster.client.exec("config_set", ONCE, request_id="once").job_id == held.once


def test_the_master_changes(held):
    for node in held.cluster.nodes[:2]:
        held.cluster.output("master_change", nids=[node.id])
        assert held.cluster.master() is node


def test_a_job_is_cancelled(held):
    held.cluster.client.cancel(held.deferred)
    assert held.cluster.result(held.deferred).name == "CANCELLED"


def test_a_lock_is_released(held):
    assert held.in_doubt in [lock["job"] for lock in held.cluster.output("lock_list")]
    held.cluster.output("lock_release", job_id=held.in_doubt, reason="the node is off")
    assert held.in_doubt not in [lock["job"] for lock in held.cluster.output("lock_list")]


def test_a_token_and_a_permit_are_revoked(held):
    cluster = held.cluster
    urls = [node.url for node in cluster.nodes]
    kim = cluster.connect("kim")
    with tiebeam.Client(urls, ca=cluster.ca_file, token=held.token, timeout=PATIENCE) as laptop:
        assert laptop.config_get("app/once") == kim.config_get("app/once") == 1
        cluster.output("token_revoke", name="laptop")
        cluster.output("permit_revoke", permit=held.permit)
        with pytest.raises(tiebeam.LoginFailed):
            laptop.config_get("app/once")
        with pytest.raises(tiebeam.Forbidden):
            kim.config_get("app/once")


def test_changes_are_confirmed_and_reverted(held):
    cluster = held.cluster
    cluster.cli("confirm", held.confirmed)
    cluster.cli("revert", held.reverted)
    wait_for("the revert on time", lambda: not cluster.output("cluster_info")["unconfirmed"])
    expected = {"confirmed": "new", "reverted": "old", "expired": "old"}
    assert cluster.client.config_get("app/trial") == expected


def test_a_database_is_backed_up(held):
    held.database.wait_complete()
    backup = held.database.back_up()
    assert backup in [row["id"] for row in held.database.backups()]


def test_a_schedule_backs_up_a_database(held):
    count = len(held.scheduled.backups())
    wait_for("a backup", lambda: len(held.scheduled.backups()) > count, limit=180, pause=1)
