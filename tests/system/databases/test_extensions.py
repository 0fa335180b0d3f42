"""Preloaded libraries that the nodes allow, with Debian's pg_cron and pgaudit, and `monitoring`."""

import signal

import pytest

from lab.cluster import lacking, wait_for
from lab.databases import conda_postgres, open_site, postgres_programs, send

LIBRARIES = "shared_preload_libraries=pg_cron,pgaudit"
ALLOWED = "pg_cron,pgaudit,absent"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The third node allows no library."""

    def allow(site, _):
        for node in site.nodes[:2]:
            node.settings["databases.libraries"] = ALLOWED

    if not (postgres_programs().parent / "lib/pg_cron.so").exists():
        lacking("pg_cron")
    with open_site(tmp_path_factory.mktemp("c"), prepare=allow) as site:
        yield site


@pytest.fixture(scope="module")
def shop(site):
    shop = site.create(nodes=site.nodes[:2])
    shop.wait_complete()
    params = [LIBRARIES, "cron.database_name=shop", "cron.use_background_workers=on"]
    shop.exec("db_configure", params_add=[*params, "pgaudit.log=all"], restart=True).check()
    shop.superuser("create extension pg_cron; create extension pgaudit")
    return shop


@pytest.mark.long
def test_a_pg_cron_job_runs_after_a_failover(shop):
    old, new = shop.wait_complete()
    shop.sql("create table runs (timeline text)")
    run = "insert into runs select left(pg_walfile_name(pg_current_wal_lsn()), 8)"
    shop.superuser(f"select cron.schedule('* * * * *', $${run}$$)")
    send(shop.processes(old), signal.SIGKILL)
    assert shop.primary(other_than=old) is new
    current = "select from runs where timeline = left(pg_walfile_name(pg_current_wal_lsn()), 8)"
    # This version of pg_cron starts jobs only at a full minute.
    wait_for(
        "a run on the new primary", lambda: shop.sql(f"select exists({current})")[0][0], 150, 2
    )
    assert not shop.wait("no problem", lambda info: info["failover_ready"])["problems"]


def test_a_path_and_a_library_that_is_not_allowed_or_not_installed_are_declined(shop):
    for library, words in [
        ("/tmp/evil", "takes names without a path"),
        ("$libdir/pg_cron", "takes names without a path"),
        ("pg_prewarm", "n12: the library pg_prewarm is not allowed"),
        ("absent", "n12: the library absent is not installed"),
    ]:
        params = f"shared_preload_libraries={library}"
        assert words in shop.refusal("db_configure", params_add=params)
    assert shop.superuser("show shared_preload_libraries") == "pg_cron,pgaudit"


@pytest.mark.long
def test_a_reserve_lacks_the_library(shop, site):
    third = site.nodes[2]
    words = "n13: the library pg_cron is not allowed"
    assert words in shop.refusal("db_add_reserve_nodes", node_list=[13])
    site.reload_settings(third, libraries=["pg_cron", "pgaudit"])
    wait_for("the reserve", lambda: shop.exec("db_add_reserve_nodes", node_list=[13]).ok, pause=1)
    refusal = shop.refusal("db_configure", params_add="shared_preload_libraries=absent")
    assert "n13: the library absent is not allowed" in refusal


def test_monitoring_gives_admin_two_roles_and_takes_them(shop):
    roles = ("pg_monitor", "pg_signal_backend")

    def held(user):
        return [shop.sql(f"select pg_has_role('{user}', '{it}', 'member')")[0][0] for it in roles]

    assert held("admin") == [False, False]
    shop.exec("db_configure", monitoring=True).check()
    assert held("admin") == [True, True]
    shop.sql("create role exporter; grant pg_monitor to exporter")
    shop.exec("db_configure", monitoring=False).check()
    assert held("admin") == [False, False]


@pytest.mark.long
def test_a_restore_with_the_library_loaded(shop, site):
    site.add_directory_store()
    shop.insert(1, 100)
    shop.superuser("select cron.schedule('nightly', '0 3 * * *', 'vacuum')")
    backup = shop.back_up()
    shop.superuser("drop extension pg_cron; drop table numbers")
    shop.exec("db_stop").check()
    shop.exec("db_restore", backup_id=backup).check()
    assert shop.numbers() == set(range(1, 101))
    assert shop.superuser("select command from cron.job where jobname = 'nightly'") == "vacuum"
    logs = "".join(log.read_text() for log in site.disks.glob("*/shop/*/log/*.log"))
    assert "AUDIT: SESSION" in logs and "ALTER ROLE tiebeam" not in logs


@pytest.mark.long
def test_an_upgrade_is_declined_if_the_new_version_lacks_the_library(make_site):
    with conda_postgres("17") as newer:
        programs = [postgres_programs(), *newer]
        settings = {"databases.libraries": ALLOWED}
        site = make_site(1, settings, prepare=lambda site, _: site.use_programs(programs))
        shop = site.create(redundancy=1, version=programs[0].parent.name, params=LIBRARIES)
        shop.exec("db_stop").check()
        refusal = shop.refusal("db_configure", version="17")
        assert "n11: the library pg_cron is not installed for PostgreSQL 17" in refusal
