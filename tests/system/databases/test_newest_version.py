"""Imports and a failover on the newest PostgreSQL, whose messages and defaults differ."""

import pytest

from lab.cluster import wait_for
from lab.databases import NEWEST, Writers, conda_postgres, open_site
from lab.imports import Import, open_source

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with conda_postgres(NEWEST) as programs:
        folder = tmp_path_factory.mktemp("c")
        with open_site(folder, prepare=lambda site, _: site.use_programs(programs)) as site:
            yield site


def test_an_import_and_a_failover_lose_no_commit(site):
    with open_source("shop", programs=site.programs) as source:
        moving = Import(site, source, site.nodes)
        shop = moving.database
        with Writers(shop) as writers:
            moving.finish()
            old, *_ = shop.wait_complete()
            site.kill_node(old)
            shop.primary(other_than=old)
            writers.wait_for_commit()
            site.start_nodes(old)
        assert not writers.lost() and shop.setting("server_version").startswith(NEWEST)
        print(f"{len(writers.acknowledged)} commits, 0 lost")


@pytest.mark.parametrize("kept", ["1GB", "0"], ids=["the WAL is there", "it is gone"])
def test_an_import_whose_slot_was_given_up_goes_on_or_fails_at_once(site, kept):
    limits = {"idle_replication_slot_timeout": "1s", "wal_keep_size": kept}
    with open_source(f"idle{len(kept)}", programs=site.programs, **limits) as source:
        moving = Import(site, source, site.nodes[:1])
        moving.call().check()

        def is_lost():
            write = "select pg_logical_emit_message(true, '', '')"
            source.sql(write, "select pg_switch_wal()", write, "checkpoint")
            return source.sql("select wal_status from pg_replication_slots") == [("lost",)]

        wait_for("the source gives the slot up", is_lost, pause=0.5)
        assert is_lost() and is_lost()
        result = moving.call()
        assert result.ok if kept != "0" else "has removed WAL" in result.description, result
