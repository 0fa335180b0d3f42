"""A query whose temporary files would fill the disk fails alone."""

import contextlib

import psycopg
import pytest

from lab.cluster import wait_for
from lab.databases import Writers
from lab.small_disks import READ_ONLY_BELOW, Samples, disks_of, free, leave_free

pytestmark = pytest.mark.long

SECRET = "pin-4711"
# The wide rows have 1,000 MiB in all.
ROWS = 32768
# The pause keeps a disk in memory as slow as a real one, so that a busy agent is in time.
WIDE = "(select n, n::text::char(32000) filler, pg_sleep(0.001) from numbers)"
SORT = f"select count(filler) from (select filler from {WIDE} wide order by -n) sorted"
JOIN = f"select count(one.filler || other.filler) from {WIDE} one join {WIDE} other using (n)"
SERIAL = "set jit = off; set max_parallel_workers_per_gather = 0"
PARALLEL = """set jit = off; set max_parallel_workers_per_gather = 1; set parallel_setup_cost = 0;
    set parallel_tuple_cost = 0; set min_parallel_table_scan_size = 0;
    set enable_mergejoin = off; set enable_nestloop = off"""
# Each role has its settings, its query, and a step that the plan must have.
REPORTS = {
    "sorter": (SERIAL, SORT, "Sort"),
    # Each process has its own files, and only their sum is large enough to end the query.
    "parallel_sorter": (PARALLEL, SORT, "Gather Merge"),
    # The processes share a directory, which `pg_ls_tmpdir` does not show.
    "parallel_joiner": (PARALLEL, JOIN, "Parallel Hash Join"),
}


def create_databases(site, node_of_neighbour):
    """Returns `shop` on all nodes, and `till` on one. Both keep WAL that they could give up."""
    shop = site.create(redundancy=len(site.nodes))
    nodes = shop.wait_complete(synchronous=len(site.nodes) > 1)
    neighbour_node = nodes[node_of_neighbour]
    till = site.create("till", redundancy=1, nodes=[neighbour_node])
    shop.insert(1, ROWS)
    shop.sql("analyze numbers")
    for role in REPORTS:
        shop.create_role(role)
    for database, instances in ((shop, nodes), (till, [neighbour_node])):
        database.switch_wal(node=instances[0])
        database.checkpoint(*instances)
    return shop, till, neighbour_node


def check_that_it_fails_alone(shop, till, node, role):
    settings, query, step = REPORTS[role]
    disk = shop.site.disk(node)
    oldest = [database.segments(node)[0] for database in (shop, till)]
    leave_free(disk, 880)
    with (
        contextlib.closing(till.connect()) as bystander,
        contextlib.closing(shop.connect(node, user=role)) as session,
        Writers(till) as writers,
        Samples(lambda: free(disk)) as room,
    ):
        bystander.execute("begin")
        number = -1 - list(REPORTS).index(role)
        bystander.execute(f"insert into numbers values ({number})")
        session.execute(settings)
        assert step in str(session.execute(f"explain {query}").fetchall())
        with pytest.raises(psycopg.OperationalError) as failure:
            session.execute(f"{query} where '{SECRET}' <> ''")
        writers.wait_for_commit()
        bystander.execute("commit")
    print(f"{role}: at least {min(room)} MiB stayed free; {failure.value}")
    assert number in till.numbers()
    assert not writers.errors and min(room) >= READ_ONLY_BELOW
    assert [database.segments(node)[0] for database in (shop, till)] == oldest
    shop.wait_for_repair(f"{node.name} ended a query of {role} in shop, whose temporary files")
    history = shop.cluster.cli("what-happened", "--json").stdout
    assert SECRET not in history + shop.agent_log(node)


def test_a_query_beyond_the_disk_fails_alone_and_a_small_sort_succeeds(make_site):
    site = make_site(1, prepare=disks_of(2048))
    shop, till, node = create_databases(site, node_of_neighbour=0)
    for role in REPORTS:
        check_that_it_fails_alone(shop, till, node, role)

    # The files of this cursor would give the room back too, but they are not the largest.
    leave_free(site.disk(node), 1500)
    with contextlib.closing(till.connect()) as holder:
        rows = "select n::text::char(32000) from generate_series(1, 4400) n"
        holder.execute(f"declare held cursor with hold for {rows}")
        till.sql("delete from numbers where n < 0")
        check_that_it_fails_alone(shop, till, node, "sorter")
        assert holder.execute("fetch 1 from held").fetchall()

    shop.sql("delete from numbers where n > 1500")
    leave_free(site.disk(node), 400)
    for database in (shop, till):
        wait_for("the kept WAL goes", lambda one=database: len(one.segments(node)) <= 3)
    # Files of 46 MiB take this disk near the step at which unarchived WAL goes.
    leave_free(site.disk(node), 390)
    with shop.connect() as session:
        session.execute(SERIAL)
        assert "external merge" in str(session.execute(f"explain analyze {SORT}").fetchall())


def test_a_sort_beyond_the_disk_of_a_standby_fails_alone(make_site):
    site = make_site(2, prepare=disks_of(2048))
    shop, till, standby = create_databases(site, node_of_neighbour=1)
    postmaster = shop.postmaster(standby)
    check_that_it_fails_alone(shop, till, standby, "sorter")
    assert shop.postmaster(standby) == postmaster
    assert shop.instance(standby)["role"] == "standby"
