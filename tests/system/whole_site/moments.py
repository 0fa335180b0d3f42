"""What the site is doing when an event strikes.

Each moment is a context around the strike, and gives the node that is busy. Work that is held up
goes on by a timer, because the strike may wait for it.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx

from lab.cluster import wait_for
from whole_site.site import DEADLINE, SCHEDULE_SECONDS


@contextlib.contextmanager
def at_any_time(site, dice):
    """A rollout may have reached any step, and so may a run of the schedule."""
    time.sleep(dice.uniform(0, SCHEDULE_SECONDS / 2))
    site.set_text()
    time.sleep(dice.uniform(0, 1) ** 2)
    yield dice.choice(site.members())


@contextlib.contextmanager
def in_a_rollout(site, dice):
    node = dice.choice(site.web_nodes())
    gate, reached = node.folder / "etc/gate", node.folder / "etc/gate.reached"
    reached.unlink(missing_ok=True)
    gate.touch()
    site.set_text()
    wait_for(f"{node.name} is in its step", reached.exists, DEADLINE)
    with _after(dice.uniform(0.5, 2), gate.unlink):
        yield node


@contextlib.contextmanager
def in_an_upload(site, dice):
    node, path = dice.choice(site.members()), site.unique("large")
    content = dice.randbytes(600_000)
    begun, go_on = threading.Event(), threading.Event()

    def pieces():
        yield content[:-1000]
        begun.set()
        go_on.wait(DEADLINE)
        yield content[-1000:]

    with ThreadPoolExecutor(1) as pool:
        upload = pool.submit(site.request, node, "PUT", path, content=pieces())
        assert begun.wait(DEADLINE), upload.result()
        with _after(dice.uniform(0, 1) ** 2, go_on.set):
            yield node
        with contextlib.suppress(httpx.TransportError):
            answer = upload.result()
            assert answer.status_code in (200, 503), answer.text
            if answer.is_success:
                site.ledger.files[path] = content


@contextlib.contextmanager
def in_a_backup(site, dice):
    node = site.database.primary()
    backup = {"db_name": site.database.name, "backup_volume_name": "depot", "level": 1}
    job = site.cluster.start("db_backup_start", backup)

    def has_begun():
        if site.cluster.client.finished(job):
            return site.cluster.result(job).check()
        return site.backups(node, b"\0backup\0")

    wait_for("the backup begins", has_begun, DEADLINE, pause=0.2)
    time.sleep(dice.uniform(0, 0.5))
    yield node


@contextlib.contextmanager
def _after(seconds, action):
    timer = threading.Timer(seconds, action)
    timer.start()
    try:
        yield
    finally:
        timer.join()


MOMENTS = [at_any_time, in_a_rollout, in_an_upload, in_a_backup]
