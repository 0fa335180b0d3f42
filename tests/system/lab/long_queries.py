"""Clients whose queries never end, and hold up the replay of each standby."""

import contextlib
import threading

import psycopg

from .cluster import PATIENCE, wait_for

# With this parameter, PostgreSQL never cancels a query for its replay.
UNLIMITED_DELAY = "max_standby_streaming_delay=-1"


class LongQueries:
    """Keeps a query running on each standby, and removes rows on the primary that it still sees."""

    def __init__(self, database, nodes):
        self.database = database
        self.started = 0
        self._sessions = {}
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._vacuum, daemon=True)]
        self._threads += [
            threading.Thread(target=self._query, args=[node], daemon=True) for node in nodes
        ]

    def __enter__(self):
        self.database.sql("create table if not exists churn as select 0 n")
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self._stop.set()

        def have_ended():
            for session in list(self._sessions.values()):
                with contextlib.suppress(psycopg.Error):
                    session.cancel_safe(timeout=2)
            return not any(thread.is_alive() for thread in self._threads)

        if not failure:
            wait_for("the queries end", have_ended, PATIENCE)

    def _query(self, node):
        # The query ends with a promotion, because on a primary it would keep the old rows.
        query = """select count(pg_sleep(0.2)) from churn, lateral (
            with recursive ticks as (
                select churn.n union all select n from ticks where pg_is_in_recovery())
            select from ticks) forever"""
        while not self._stop.wait(0.3):
            with (
                contextlib.suppress(psycopg.Error),
                self.database.connect(node, connect_timeout=2) as session,
            ):
                self._sessions[node.name] = session
                while not session.execute("select pg_is_in_recovery()").fetchone()[0]:
                    if self._stop.wait(0.3):
                        return
                self.started += 1
                session.execute(query)

    def _vacuum(self):
        while not self._stop.wait(0.3):
            with (
                contextlib.suppress(psycopg.Error),
                self.database.connect(connect_timeout=2) as session,
            ):
                while not self._stop.wait(0.3):
                    session.execute("update churn set n = n + 1")
                    session.execute("vacuum churn")

    def wait_until_blocked(self, node):
        waits = """select count(*) from pg_stat_activity where backend_type = 'startup'
            and (wait_event like 'RecoveryConflict%' or wait_event_type in ('BufferPin', 'Lock'))"""
        wait_for(
            f"the replay of {node.name} waits", lambda: self.database.superuser(waits, node) == "1"
        )
