"""A hung, full or missing disk under an instance. Each disk is a real file system."""

import os
import subprocess

import psycopg
import pytest

from lab.cluster import PASSWORD, need, wait_for
from lab.databases import Writers, paused
from lab.small_disks import READ_ONLY_BELOW, mount_image


def run(*argv):
    subprocess.run([need(argv[0]), *argv[1:]], check=True, timeout=60)


@pytest.fixture
def site(make_site):
    """The first node's disk is an ext4 of 1 GiB on a loop device."""
    return make_site(prepare=lambda site, stack: mount_image(stack, site.disk(site.nodes[0])))


@pytest.mark.long
def test_a_hung_disk_under_the_primary_leads_to_a_failover(site):
    database = site.create()
    old, *_ = database.wait_complete()
    with Writers(database) as writers:
        run("fsfreeze", "--freeze", site.disk(old))
        try:
            database.primary(other_than=old)
            database.sql("insert into numbers values (1)")
            wait_for("a problem", lambda: f"on {old.name}, the instance fails: " in site.problems())
        finally:
            run("fsfreeze", "--unfreeze", site.disk(old))
        database.wait_complete()
    assert not writers.lost()


@pytest.mark.long
def test_a_deposed_primary_is_killed_while_its_agent_is_blocked_on_the_disk(site):
    database = site.create()
    old, *_ = database.wait_complete()
    database.insert(1, 3)
    postmaster, ballast = database.postmaster(old), database.folder(old) / "ballast"
    wait_for("the ballast", ballast.exists)
    run("sync", "--file-system", ballast)
    # The agent will make the file again, and block in that write.
    with paused(database.processes(old, "agent")):
        ballast.unlink()
        run("fsfreeze", "--freeze", site.disk(old))
    try:
        database.primary(other_than=old)
        wait_for("the old primary's end", lambda: postmaster not in database.processes(old))
        database.sql("insert into numbers values (4)")
    finally:
        run("fsfreeze", "--unfreeze", site.disk(old))
    database.wait_complete()
    assert database.numbers() == {1, 2, 3, 4}


def leave_free(filler, size):
    filler.unlink(missing_ok=True)
    disk = os.statvfs(filler.parent)
    subprocess.run(["fallocate", "-l", str(disk.f_bavail * disk.f_frsize - size), filler])


def nearly_full(database, node):
    """The free bytes with which a primary stays read-only, even if it gives up all its WAL."""
    return (READ_ONLY_BELOW - 16 * (len(database.segments(node)) + 1)) << 20


@pytest.mark.long
def test_a_primary_on_a_nearly_full_disk_switches_over_once(site):
    database = site.create()
    old, *_ = database.wait_complete()
    timeline = database.instance(old)["timeline"]
    database.switch_wal()
    with Writers(database) as writers:
        leave_free(site.disk(old) / "filler", nearly_full(database, old))
        new = database.primary(other_than=old)
        writers.wait_for_commit()
    assert not writers.lost()
    assert database.instance(new)["timeline"] == timeline + 1
    cause = f"the disk of {old.name} was nearly full; {new.name} takes writes"
    wait_for("the event", lambda: cause in str(database.events()))


def test_a_nearly_full_disk_makes_a_lone_primary_read_only(site):
    [old, *_] = site.nodes
    database = site.create(nodes=[old], redundancy=1)
    filler = site.disk(old) / "filler"
    leave_free(filler, nearly_full(database, old))
    # The agent reports the disk first, and makes the primary read-only in its next step.
    words = "below 256 MiB the primary is read-only"
    database.wait("read-only", lambda info: info["state"] == "startup" and words in info["info"])

    def is_refused_as_read_only():
        try:
            database.connect().close()
        except psycopg.OperationalError as error:
            return "read-only" in str(error)
        return False

    wait_for("PostgreSQL has reloaded its settings", is_refused_as_read_only)
    _, uri, advice = database.wait_for_problem("its disk is nearly full").split("'")
    assert "run SET default_transaction_read_only = off" in advice
    with psycopg.connect(uri, password=PASSWORD, autocommit=True) as session:
        session.execute("SET default_transaction_read_only = off")
        session.execute("drop table numbers")
    filler.unlink()
    assert database.primary() is old


@pytest.mark.long
def test_a_full_disk_ends_the_primary(site):
    database = site.create()
    old, *_ = database.wait_complete()
    filler = site.disk(old) / "filler"
    with Writers(database) as writers:
        leave_free(filler, 0)
        override = {"options": "-c default_transaction_read_only=off"}

        def has_crashed():
            try:
                with database.connect(old, **override) as session:
                    session.execute(
                        "select pg_logical_emit_message(true, '', repeat('x', 9999999))"
                    )
            except psycopg.Error:
                return True
            return False

        wait_for("the WAL does not fit", has_crashed)
        database.primary(other_than=old)
        writers.wait_for_commit()
        filler.unlink()
        database.wait_complete()
    assert not writers.lost()


@pytest.mark.long
def test_an_unmounted_disk_is_never_filled(site):
    database = site.create()
    node = site.nodes[0]
    site.kill_node(node)
    run("mount", "-t", "tmpfs", "none", site.disk(node))
    try:
        site.start_nodes()
        database.wait("a problem", lambda info: "check that the disk is mounted" in info["info"])
        assert database.primary() is not node
        assert not list(site.disk(node).iterdir())
    finally:
        run("umount", site.disk(node))
    database.wait_complete()
