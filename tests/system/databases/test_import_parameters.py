"""An import changes no answer in silence, and says what a source needs."""

import contextlib
import json
import re
import shutil
import signal

import psycopg
import pytest

from lab.cluster import PASSWORD, need
from lab.databases import open_site, paused, postgres_programs, send, shared_folder
from lab.imports import Import, open_source
from lab.neighbour import printed_by
from lab.postgres_packages import mount_for

pytestmark = pytest.mark.long

GERMAN = "de_DE.utf8"
IN_GERMAN = [f"--lc-{kind}={GERMAN}" for kind in ("monetary", "numeric", "time")]
ANSWERS = """select '03.04.2026'::date::text, 1234.5::money::text, to_char(1234.5, '9G999D9'),
    to_char(date '2026-05-01', 'TMMonth'), timestamptz '2026-04-03 23:30Z'::text,
    to_tsvector('die Kunden')::text"""
GERMAN_ANSWERS = ("2026-04-03", "1.234,50 €", " 1.234,5", "Mai", "2026-04-04 01:30:00+02")
SECRET = "only-in-a-command"
TUNING = """
    archive_timeout=300 autovacuum_analyze_scale_factor=0.02 autovacuum_max_workers=4
    autovacuum_naptime=20s autovacuum_vacuum_cost_limit=900 autovacuum_vacuum_scale_factor=0.05
    bgwriter_delay=150ms bgwriter_lru_maxpages=400 bytea_output=escape checkpoint_timeout=20min
    checkpoint_completion_target=0.8 deadlock_timeout=2s default_statistics_target=300
    effective_cache_size=3GB effective_io_concurrency=100 hot_standby_feedback=on jit=off
    idle_in_transaction_session_timeout=1h intervalstyle=iso_8601 log_autovacuum_min_duration=5s
    log_connections=on log_lock_waits=on log_min_duration_statement=2s log_statement=ddl
    log_temp_files=1MB log_timezone=Europe/Berlin maintenance_work_mem=80MB max_connections=120
    max_locks_per_transaction=96 max_parallel_workers_per_gather=1 max_wal_senders=12
    max_wal_size=2GB random_page_cost=1.2 ssl_min_protocol_version=TLSv1.3 track_functions=pl
    synchronous_commit=remote_apply tcp_keepalives_idle=100 timezone=Europe/Berlin
    track_io_timing=on wal_compression=lz4 wal_level=logical wal_sender_timeout=2min work_mem=6MB
    default_text_search_config=pg_catalog.german"""
# The omitted ones are computed, come from the client, or mean nothing on a primary.
SETTINGS = """select jsonb_object_agg(lower(name), array[reset_val, source]) from pg_settings
    where context <> 'internal' and name !~ '^max_standby_'
        and name not in ('application_name', 'client_encoding', 'wal_buffers')"""


@pytest.fixture(scope="module")
def locales():
    """A folder with the German locale, and with a source's programs that find it."""
    with shared_folder() as folder:
        folder.chmod(0o755)
        for kind in ("plain", "german"):
            shutil.copytree("/usr/lib/locale/C.utf8", folder / kind / "C.utf8")
        printed_by(need("localedef"), "-i", "de_DE", "-f", "UTF-8", folder / "german" / GERMAN)
        for name in ("initdb", "pg_ctl"):
            command = f'LOCPATH={folder}/german exec {postgres_programs() / name} "$@"'
            (folder / name).write_text(f"#!/bin/sh\n{command}\n")
            (folder / name).chmod(0o755)
        yield folder


@pytest.fixture(scope="module")
def site(locales, tmp_path_factory):
    """n11 has the German locale, and n12 lacks it."""

    def install_locales(site, _):
        for node, kind in zip(site.nodes, ("german", "plain"), strict=True):
            mount_for(node, locales / kind, "/usr/lib/locale")

    with open_site(tmp_path_factory.mktemp("c"), 2, prepare=install_locales) as site:
        yield site


@pytest.fixture
def begin(site, locales):
    with contextlib.ExitStack() as stack:

        def begin(name, size=1, target=None, **options):
            source = stack.enter_context(open_source(name, programs=locales, **options))
            moving = Import(site, source, site.nodes[:size], **target or {})
            stack.callback(moving.database.remove)
            return moving

        yield begin


def test_each_parameter_of_a_tuned_source_is_taken_over_or_named(begin):
    tuning = dict(entry.split("=") for entry in TUNING.split())
    tuning |= {"restore_command": f"false {SECRET}", "primary_conninfo": f"password={SECRET}"}
    moving = begin("tuned", initdb=IN_GERMAN, **tuning)
    source, shop = moving.source, moving.database
    source.sql("grant pg_read_all_settings to replicator")
    answers, [(before,)] = source.sql(ANSWERS), source.sql(SETTINGS)
    assert answers == [(*GERMAN_ANSWERS, "'kund':2")]
    warnings = str(moving.finish().warnings)
    assert SECRET not in warnings + moving.cluster.cli("history", "export").stdout
    assert shop.sql(ANSWERS) == answers

    after = json.loads(shop.superuser(SETTINGS))
    differing = {name for name in before if before[name][0] != after[name][0]}
    configured = {name for name in before if before[name][1] == "configuration file"}
    print(f"{len(before)} settings; the source sets {len(configured)}")
    print(f"{len(configured - differing)} of those are equal; {len(differing)} differ in all")
    unnamed = differing - set(re.findall(r"(\w+)=", warnings))
    assert not {name: (before[name], after[name]) for name in unnamed}
    assert GERMAN in shop.refusal("db_add_reserve_nodes", node_list=[12])


@pytest.mark.parametrize("access", [None, []], ids=["no rules", "own rules"])
def test_sessions_behave_as_before_and_a_superuser_stays_off_the_network(begin, access):
    own = {"default_transaction_isolation": "serializable", "intervalstyle": "iso_8601"}
    own |= {"standard_conforming_strings": "off", "search_path": "shop, public"}
    target = {} if access is None else {"access": access}
    moving = begin(f"strict{len(target)}", 2, target, **own)
    moving.source.sql(f"alter role postgres password '{PASSWORD}'")
    rules = moving.dry_run().check().output["access"]
    assert ("host all postgres all reject" in rules) == (access is None)
    moving.finish()
    shop = moving.database
    shop.wait_complete()
    shop.exec("db_switchover").check()
    assert {name: shop.setting(name) for name in own} == own
    refusal = pytest.raises(psycopg.OperationalError, match="rejects connection")
    with refusal if access is None else contextlib.nullcontext():
        shop.connect(shop.primary(), user="postgres").close()


def test_an_own_value_and_a_locale_that_a_node_lacks_are_named_and_not_taken_over(begin):
    own = {"params": "timezone=Asia/Tokyo"}
    moving = begin("partly", 2, own, initdb=IN_GERMAN, timezone="Europe/Berlin")
    warnings, shop = str(moving.finish().warnings), moving.database
    assert "timezone=Europe/Berlin" in warnings and f"lc_monetary={GERMAN}" in warnings
    for node in shop.wait_complete():
        found = [shop.setting(name, node) for name in ("timezone", "lc_monetary", "datestyle")]
        assert found == ["Asia/Tokyo", "C", "ISO, DMY"]


def test_an_import_waits_for_a_source_that_shuts_down_slowly(begin):
    moving = begin("slow", archive_mode="on", archive_command="true")
    source = moving.source
    job = moving.start_finish()
    source.sql("insert into numbers values (1)")
    with paused(source.titled("archiver")):
        send([int((source.data / "postmaster.pid").read_text().split()[0])], signal.SIGINT)
        moving.wait_for_progress(job, "the source is shutting down")
        assert not moving.cluster.client.wait(job, 15), moving.cluster.result(job)
    moving.cluster.result(job).check()
    assert moving.database.numbers() == {1}


def test_an_old_collation_is_declined_with_its_database_and_remedy(begin):
    moving = begin("sorted", initdb=[f"--locale={GERMAN}"])
    moving.source.sql("update pg_database set datcollversion = '2.17' where datname = 'template1'")
    result = moving.dry_run()
    assert result.name == "DECLINED"
    for words in ("template1", "REINDEX", "REFRESH COLLATION VERSION"):
        assert words in result.description
    moving.source.sql("alter database template1 refresh collation version")
    moving.dry_run().check()


def test_a_source_with_only_postgres_and_any_synchronous_standby_gets_advice(begin):
    moving = begin("usual", synchronous_standby_names="*", synchronous_commit="local")
    moving.source.sql("drop database usual", database="postgres")
    result = moving.dry_run()
    assert result.name == "DECLINED" and "empty" in result.description
    moving.source.sql("create database usual", database="postgres")
    assert "synchronous_standby_names has *" in str(moving.dry_run().check().warnings)
