"""Elections with missing or stale data, `force`, and the cluster's own recovery."""

import shutil
import signal
import subprocess

import pytest

from lab.cluster import PATIENCE, program, wait_for
from lab.databases import postgres_programs, send


def outage(database, *texts):
    def names_all(info):
        return "there is no primary" in info["info"] and all(t in info["info"] for t in texts)

    return database.wait(f"problems name {texts}", names_all)


def wal_set_aside(database, node):
    """The raw WAL in a node's obsolete data."""
    [folder] = database.folder(node).glob("obsolete-*")
    return b"".join(path.read_bytes() for path in (folder / "pg_wal").glob("0*"))


@pytest.mark.long
def test_an_emptied_instance_is_never_elected_and_force_keeps_the_losers_folder(make_site):
    site = make_site()
    database = site.create()
    old, emptied, intact = database.wait_complete()
    database.sql("insert into numbers values (1); comment on table numbers is 'only-copy'")
    site.kill_node(*site.nodes)
    shutil.rmtree(database.folder(emptied) / "data")
    site.start_nodes(emptied, intact)
    outage(database, f"{old.name} is offline", f"{emptied.name} has no complete data")
    wait_for("the hint", lambda: "db_failover db_name: shop force: true" in site.problems())
    declined = database.exec("db_failover")
    assert declined.name == "DECLINED" and f"{old.name} is offline" in declined.description
    assert database.exec("db_start", timeout=1).name == "TIMEOUT"
    assert database.exec("db_delete", force=True).name == "DECLINED"
    forced = database.exec("db_failover", force=True).check().output
    assert forced == {"from": old.name, "to": intact.name}
    site.start_nodes()
    database.wait_complete()
    assert b"only-copy" in wal_set_aside(database, old)
    wait_for("a problem", lambda: f"{database.folder(old)}/obsolete-" in site.problems())


@pytest.mark.long
def test_a_stale_instance_is_never_elected(make_site, tmp_path):
    site = make_site()
    database = site.create(nodes=site.nodes[:2])
    first, second = database.wait_complete()
    database.exec("db_stop").check()
    subprocess.run(["cp", "-a", database.folder(second), tmp_path / "old"], check=True)
    database.exec("db_start").check()
    database.wait_complete()
    send(database.processes(first), signal.SIGKILL)
    assert database.primary(other_than=first) is second
    database.wait_complete()
    database.sql("insert into numbers values (1)")
    # The primary comes back with an old copy of its folder, while its standby is away.
    site.kill_node(first, second)
    folder = database.folder(second)
    shutil.rmtree(folder)
    subprocess.run(["cp", "-a", tmp_path / "old", folder], check=True)
    site.start_nodes(second)
    outage(database, f"{first.name} is offline", f"{second.name} has data that may be stale")
    site.start_nodes()
    assert database.wait_complete() == [first, second]
    wait_for("the stale instance catches up", lambda: database.numbers(second) == {1})
    # It was three timelines behind, all within one WAL segment, and still needed no new copy.
    assert database.agent_log(second).count("Rebuild") == 1


def rejoin(site, node, survivor):
    shutil.rmtree(node.data)
    token = site.cluster.output("node_token", nid=node.id)["token"]
    node.create("join", "--master", survivor.address, "--token", "-", stdin=token)
    node.start()


def offline_command(*arguments):
    argv = [program("tiebeamd"), *arguments]
    ended = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE)
    assert ended.returncode == 0, ended.stderr


@pytest.fixture
def outdated(make_site):
    """The first node's State misses two elections, and a commit on the winner's timeline."""
    site = make_site()
    database = site.create()
    survivor = site.nodes[0]
    database.wait_complete()
    site.kill_node(survivor)
    database.primary(other_than=survivor)
    database.wait("a standby is left", lambda info: info["failover_ready"])
    database.exec("db_failover").check()
    winner = database.primary()
    database.sql("insert into numbers values (1); comment on table numbers is 'only-copy'")
    for node in site.nodes[1:]:
        node.kill9()
    offline_command("recover", "--data", survivor.data, "--only-voter", "--cluster", "test")
    survivor.start()
    return site, database, survivor, winner


def test_recover_touches_no_instance_and_the_newest_data_wins(outdated):
    site, database, survivor, winner = outdated
    postmaster = database.postmaster(winner)
    assert "it is held" in database.info()["info"]
    for job in ("db_start", "db_stop", "db_delete", "db_failover"):
        assert database.exec(job).name == "DECLINED", job
    for node in site.nodes[1:]:
        rejoin(site, node, survivor)
    database.wait("all agents answer", lambda info: all(i["folder"] for i in info["instances"]))
    assert database.postmaster(winner) == postmaster and not database.processes(survivor)
    database.sql("insert into numbers values (2)")
    assert "runs or has data" in database.exec("db_restore", time="latest", force=True).description
    assert database.exec("db_failover").check().output["to"] != survivor.name
    database.wait_complete()
    wait_for("the survivor is rebuilt", lambda: database.numbers(survivor) == {1, 2})


@pytest.mark.long
def test_a_node_with_a_higher_timeline_that_returns_after_force_is_set_aside(outdated):
    site, database, survivor, winner = outdated
    site.kill_node(*site.nodes[1:])
    assert database.exec("db_failover", force=True).check().output["to"] == survivor.name
    timeline = database.instance(survivor)["timeline"]
    assert (database.folder(winner) / f"data/pg_wal/{timeline + 1:08X}.history").exists()
    database.sql("insert into numbers values (2)")
    for node in site.nodes[1:]:
        rejoin(site, node, survivor)
    assert database.wait_complete()[0] is survivor
    wait_for("the old winner is rebuilt", lambda: database.numbers(winner) == {2})
    assert b"only-copy" in wal_set_aside(database, winner)


def test_a_restore_without_keys_gives_the_superuser_a_new_password(make_site, tmp_path):
    site = make_site(2)
    database = site.create()
    database.sql("insert into numbers values (1)")
    first, second = site.nodes
    offline_command(
        "backup", "--data", first.data, "--to", tmp_path / "backup", "--without-secrets"
    )
    site.kill_node(first, second)
    shutil.rmtree(first.data)
    place = ["--listen", first.address, "--node-id", str(first.id), "--name", first.name]
    offline_command(
        "restore", "--from", tmp_path / "backup", "--data", first.data, *place, "--without-secrets"
    )
    first.start()
    site.cluster.client = site.cluster.connect()
    rejoin(site, second, first)
    database.exec("db_failover").check()
    database.wait_complete()
    wait_for("the standby is rebuilt", lambda: database.numbers(second) == {1})


def gate_rewind(site, _):
    """Makes `pg_rewind` wait for the file `go` beside the disks."""
    programs = site.disks / "bin"
    programs.mkdir(mode=0o755)
    for real in postgres_programs().iterdir():
        if real.name != "pg_rewind":
            (programs / real.name).symlink_to(real)
    wait = f"until [ -e {site.disks}/go ]; do sleep 0.1; done"
    script = f'#!/bin/sh\n{wait}\nexec {postgres_programs()}/pg_rewind "$@"\n'
    (programs / "pg_rewind").write_text(script)
    (programs / "pg_rewind").chmod(0o755)
    for node in site.nodes:
        node.settings["databases.programs"] = programs


@pytest.mark.long
def test_a_standby_whose_rewind_could_not_begin_can_still_be_elected(make_site):
    """The primary dies at the moment at which its only standby starts `pg_rewind`."""
    site = make_site(prepare=gate_rewind)
    database = site.create(nodes=site.nodes[:2], strict=True)
    first, second = database.wait_complete()
    database.sql("insert into numbers values (1)")
    send(database.processes(first), signal.SIGKILL)
    wait_for("a rewind", lambda: database.instance(first)["role"] == "rebuilding")
    site.kill_node(second)
    (site.disks / "go").touch()
    database.wait("the first node wins", lambda info: info["primary"] == first.name)
    site.start_nodes()
    database.wait_complete()
    assert database.numbers() == {1}


@pytest.mark.long
def test_an_election_after_recover_does_not_wait_for_a_copy_that_cannot_open(make_site):
    """A rewound instance opens only with the primary's next record, and the daemons die first."""
    site = make_site(prepare=gate_rewind)
    database = site.create(nodes=site.nodes[:2])
    rewound, winner = database.wait_complete()
    send(database.processes(rewound), signal.SIGKILL)
    wait_for("a rewind", lambda: database.instance(rewound)["role"] == "rebuilding")
    assert database.primary(other_than=rewound) is winner
    database.sql("insert into numbers values (1)")
    for node in site.nodes:
        node.kill9()
    # After a switch, the position that the rewind asks for lies beyond the last record.
    database.superuser("select pg_switch_wal()", winner)
    (site.disks / "go").touch()
    wait_for("the rewind ends", lambda: "Rewind: done" in database.agent_log(rewound))
    offline_command("recover", "--data", winner.data, "--only-voter", "--cluster", "test")
    winner.start()
    rejoin(site, rewound, winner)
    database.wait("all agents answer", lambda info: all(i["folder"] for i in info["instances"]))
    assert database.exec("db_failover").check().output["to"] == winner.name
    database.wait_complete()
    wait_for("the copy is replaced", lambda: database.numbers(rewound) == {1})
