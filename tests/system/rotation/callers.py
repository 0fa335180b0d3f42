"""Calls that are under way during a rotation."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from lab.approvals import in_hours
from lab.cluster import wait_for


@contextlib.contextmanager
def counting(change):
    """Calls `change` with 0, 1, … in a thread. Yields a function that waits for two more."""
    done, stop = [], threading.Event()

    def count():
        while not stop.wait(0.02):
            change(len(done))
            done.append(True)

    def wait_for_more():
        goal = len(done) + 2
        wait_for("more changes", lambda: len(done) >= goal or (ended.done() and ended.result()))

    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(count)
        try:
            yield wait_for_more
        finally:
            stop.set()
        ended.result()


def wait_for_new_user(service, name, userid, delay_s):
    """Returns an open call with the service's login, whose job adds an administrator later."""
    account = {"username": name, "userid": userid, "group": "exaadm", "login_enabled": True}
    options = {"params": account, "not_before": in_hours(delay_s / 3600)}

    def newest_job():
        return [it["job"] for it in service.cluster.client.job_history(name="user_create")][:1]

    before = newest_job()
    call = service.connect().send("job_exec", "user_create", options)
    wait_for("the job", lambda: newest_job() != before)
    return call
