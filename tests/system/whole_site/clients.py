"""The programs that use the site all the time: two writers, and a service that watches its path."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import tiebeam


class Clients:
    """They write seldom, because the site shares its cores with other tests."""

    def __init__(self, site, token):
        self.site = site
        self.token = token
        self.seen_by_service = None
        self.service_error = None
        # While this is held, no change of a value is under way.
        self.values_lock = threading.Lock()
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(3)

    def __enter__(self):
        programs = (self._write_rows, self._write_values, self._watch)
        self._running = [self._pool.submit(program) for program in programs]
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()

    def raise_errors(self):
        for program in self._running:
            if program.done():
                program.result()

    def _write_rows(self):
        while not self._stop.wait(0.5):
            with contextlib.suppress(psycopg.Error), self.site.database.connect() as session:
                # A commit that ends with a warning is not acknowledged.
                warnings = []
                session.add_notice_handler(warnings.append)
                while not warnings and not self._stop.wait(0.2):
                    number = next(self.site.numbers)
                    session.execute("insert into numbers values (%s)", [number])
                    if not warnings:
                        self.site.ledger.commits.add(number)

    def _write_values(self):
        while not self._stop.wait(1):
            with self.values_lock, contextlib.suppress(tiebeam.Unreachable, tiebeam.JobFailed):
                self.site.set(f"app/notes/{self.site.unique('note')}", True)

    def _watch(self):
        urls, ca_file = [node.url for node in self.site.nodes], self.site.cluster.ca_file
        while not self._stop.wait(0.5):
            try:
                with tiebeam.Client(urls, ca=ca_file, token=self.token, timeout=10) as client:
                    while not self._stop.is_set():
                        known = self.seen_by_service
                        self.seen_by_service = client.config_watch("app/service", known, timeout=3)
            except tiebeam.TiebeamError as error:
                self.service_error = error
