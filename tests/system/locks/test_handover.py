"""A release hands the lock to the first waiter."""

import secrets
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import PATIENCE
from lab.seeds import dice
from locks.holders import holders, locker, wait_for_waiters


def new_id():
    return secrets.token_hex(16)


def acquire(client, name, lease, wait_s=0):
    """Returns the fence, or `None`."""
    request = {"name": name, "id": lease, "ttl_s": 120, "holders": 1}
    return client.call("lease_acquire", [request, wait_s])["fence"]


def test_each_waiter_in_turn_gets_the_lock_with_a_higher_fence(cluster, shop, name):
    leases, waits = [new_id() for _ in range(3)], []
    fence = acquire(shop, name, leases[0])
    with locker(cluster) as other, ThreadPoolExecutor(2) as pool:
        users = [shop, other, shop]
        for user, lease in zip(users[1:], leases[1:], strict=True):
            waits.append(pool.submit(acquire, user, name, lease, 60))
            wait_for_waiters(cluster, len(waits))
        for at, wait in enumerate(waits):
            users[at].call("lease_release", [leases[at]])
            before, fence = fence, wait.result(PATIENCE)
            assert fence > before
            [holder] = holders(cluster.client, name)
            assert (holder["fence"], holder["user"]) == (fence, users[at + 1].username)
            renewed = [it.call("lease_renew", [id_]) for it, id_ in zip(users, leases, strict=True)]
            assert renewed == [place == at + 1 for place in range(3)]
    shop.call("lease_release", [leases[-1]])
    assert holders(shop, name) == []


@pytest.mark.parametrize("rounds", [30, pytest.param(400, marks=pytest.mark.long)])
def test_a_wait_that_ends_at_the_release_tells_the_truth(shop, name, rounds):
    lead_s, granted = 0.0, 0
    with ThreadPoolExecutor(1) as pool:
        for _ in range(rounds):
            holder, waiter, wait_s = new_id(), new_id(), dice().uniform(0.01, 0.02)
            first = acquire(shop, name, holder)
            assert first, "a waiter that has given up holds the lock"
            wait = pool.submit(acquire, shop, name, waiter, wait_s)
            time.sleep(max(0, wait_s - lead_s))
            shop.call("lease_release", [holder])
            fence = wait.result(PATIENCE)
            assert shop.call("lease_renew", [waiter]) is (fence is not None)
            if fence:
                assert fence > first
                shop.call("lease_release", [waiter])
                granted += 1
            # This keeps the release near the end of the wait, on a machine of any speed.
            lead_s += -0.001 if fence else 0.001
    print(f"{granted} of {rounds} waiters got the lock")
    assert holders(shop, name) == []
