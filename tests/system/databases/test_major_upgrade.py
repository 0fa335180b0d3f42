"""`db_configure` with `version`, between two real major versions of PostgreSQL."""

import signal
import threading
from pathlib import Path

import pytest

from lab.cluster import wait_for
from lab.databases import NEWEST, Writers, conda_postgres, postgres_programs, send, title_of
from lab.folders import CHECKOUT

OLD, NEW = "17", NEWEST


@pytest.fixture(scope="module")
def programs():
    with conda_postgres(OLD, NEW) as directories:
        yield directories


@pytest.mark.long
def test_an_upgrade_keeps_every_acknowledged_commit(programs, make_site):
    site = make_site(prepare=lambda site, _: site.use_programs(programs))
    shop = site.create(version=OLD)
    first, *_ = shop.wait_complete()
    shop.sql("create table procedures (name regproc)")
    upgrade = {"db_name": "shop", "version": NEW}
    with Writers(shop) as writers:
        site.kill_node(first)
        shop.primary(other_than=first)
        site.start_nodes(first)
        shop.wait_complete()
        assert "db_stop" in shop.refusal("db_configure", version=NEW)

        shop.exec("db_stop").check()
        refusal = shop.refusal("db_configure", version=NEW)
        assert "procedures.name" in refusal
        print(refusal)
        shop.exec("db_start").check()
        assert shop.setting("server_version").startswith(OLD)
        shop.sql("drop table procedures")

        checked = site.cluster.client.exec("db_configure", upgrade, dry_run=True).output
        assert checked["check"] == "Clusters are compatible"
        print(checked)
        writers.wait_for_commit()
        before = len(writers.acknowledged)
        shop.exec("db_stop").check()
        site.cluster.output("db_configure", upgrade)
        shop.exec("db_start").check()
        writers.wait_for_commit()
        second, *_ = shop.wait_complete()
        site.kill_node(second)
        shop.primary(other_than=second)
        writers.wait_for_commit()
        site.start_nodes(second)
    assert not writers.lost()
    versions = [shop.setting("server_version", node) for node in site.nodes]
    assert all(version.startswith(NEW) for version in versions)
    print(
        f"{OLD} to {versions}: {before} commits before, {len(writers.acknowledged)} in all, 0 lost"
    )
    assert "only by db_restore" in shop.refusal("db_configure", version=OLD)


@pytest.mark.long
def test_an_old_pgbackrest_declines_the_upgrade_of_a_database_with_backups(programs, make_site):
    site = make_site(1, prepare=lambda site, _: site.use_programs([postgres_programs(), *programs]))
    site.add_directory_store()
    shop = site.create(version=postgres_programs().parent.name, redundancy=1)
    shop.back_up()
    words = f"pgBackRest 2.45 does not support PostgreSQL {NEW}"
    upgrade = {"db_name": "shop", "version": NEW}
    planned = site.cluster.client.exec("db_configure", upgrade, dry_run=True, check=False)
    assert planned.name == "DECLINED" and words in planned.description
    shop.exec("db_stop").check()
    assert words in shop.refusal("db_configure", version=NEW)
    new = site.create("new", version=NEW, redundancy=1)
    assert words in new.exec("db_backup_start", backup_volume_name="depot", level=0).description
    site.cluster.output("remote_volume_remove", remote_volume_name="depot")
    shop.exec("db_configure", version=NEW).check()


@pytest.mark.long
def test_admin_still_revokes_its_roles_after_an_upgrade_from_15(programs, make_site):
    site = make_site(1, prepare=lambda site, _: site.use_programs([postgres_programs(), *programs]))
    shop = site.create(version="15", redundancy=1)
    shop.sql('create role payroll; create role leaver; create role "The Clerk"; create role audit')
    shop.sql('grant payroll to leaver; grant payroll to "The Clerk" with admin option')
    shop.sql("grant pg_read_all_data to audit")
    upgrade = {"db_name": "shop", "version": NEW}
    planned = site.cluster.client.exec("db_configure", upgrade, dry_run=True)
    assert "predefined role: audit in pg_read_all_data" in str(planned.warnings)
    shop.exec("db_stop").check()
    site.cluster.output("db_configure", upgrade)
    shop.exec("db_start").check()

    def members():
        columns = "pg_get_userbyid(member), admin_option, inherit_option"
        rows = f"select {columns} from pg_auth_members where roleid = 'payroll'::regrole"
        return set(shop.sql(rows)) - {("admin", True, False)}

    assert members() == {("leaver", False, True), ("The Clerk", True, True)}
    shop.sql("revoke payroll from leaver")
    assert members() == {("The Clerk", True, True)}
    assert shop.sql("select upper('é')") == [("É",)]

    # An earlier release left the superuser as the grantor.
    shop.superuser("grant payroll to leaver")
    statement = (CHECKOUT / "CHANGELOG.md").read_text().split("```sql\n")[1].split("```")[0]
    shop.superuser(statement)
    assert len(members()) == 2
    shop.sql("revoke payroll from leaver")
    assert members() == {("The Clerk", True, True)}


@pytest.mark.long
def test_a_killed_pg_upgrade_is_named_and_leaves_no_server(programs, make_site):
    site = make_site(1, prepare=lambda site, _: site.use_programs(programs))
    [node] = site.nodes
    shop = site.create(version=OLD, redundancy=1)
    shop.exec("db_stop").check()
    # Each session of `pg_upgrade` waits a second, so its server runs long enough to be seen.
    shop.exec("db_configure", params="post_auth_delay=1").check()
    results = []
    job = threading.Thread(target=lambda: results.append(shop.exec("db_configure", version=NEW)))
    job.start()

    def upgrade_with_a_server():
        staged = f"--new-datadir\0{shop.folder(node).resolve()}/seed.new"
        pids = [int(path.name) for path in Path("/proc").glob("[0-9]*")]
        found = [pid for pid in pids if staged in title_of(pid)]
        return shop.titled(node, "checkpointer") and found

    send(wait_for("pg_upgrade runs a server", upgrade_with_a_server), signal.SIGKILL)
    wait_for("the job ends", lambda: results)
    job.join()
    assert "pg_upgrade was killed by signal: 9 (SIGKILL)" in results[0].description
    assert not shop.processes(node)
    shop.exec("db_configure", params_delete="post_auth_delay").check()
    shop.exec("db_configure", version=NEW).check()
    shop.exec("db_start").check()


@pytest.mark.long
def test_transaction_timeout_does_not_end_the_agents_statements(programs, make_site):
    site = make_site(2, prepare=lambda site, _: site.use_programs(programs))
    shop = site.create()
    shop.superuser("alter role tiebeam set transaction_timeout = 1")
    shop.exec("db_switchover", timeout=60).check()
