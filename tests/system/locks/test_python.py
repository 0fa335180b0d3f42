"""The locks of the Python client."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.cluster import PATIENCE, wait_for
from locks.holders import (
    NOT_FREE,
    SHORTEST_TTL,
    holders,
    lock,
    locker,
    next_fence,
    outlast_the_shortest_ttl,
    variables,
    wait_for_waiters,
)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def asynchronous(person):
    return tiebeam.AsyncClient.from_environment(variables(person), timeout=PATIENCE)


def break_lock(cluster, name):
    cluster.client.exec("lock_break", {"name": name}, reason="it hangs")


def test_a_block_holds_the_lock(shop, name):
    with shop.lock(name) as first:
        first.check()
        assert [row["fence"] for row in holders(shop, name)] == [first.fence]
        held = rf"{shop.username} on \S+ has held {name} since \S+ \(fence {first.fence}\)"
        with pytest.raises(tiebeam.Conflict, match=held), shop.lock(name, wait=0):
            pytest.fail("two hold it")
        lock(shop, f"{name} --wait 0 -- true", NOT_FREE)
    with pytest.raises(tiebeam.LockLost):
        first.check()
    with pytest.raises(ZeroDivisionError), shop.lock(name, wait=0) as second:
        raise ZeroDivisionError
    assert second.fence > first.fence and holders(shop, name) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "field"),
    [({"ttl": 9}, "ttl_s"), ({"holders": 0}, "holders"), ({"name": "a//b"}, "name")],
)
def test_a_bad_option_is_named(shop, name, options, field):
    with pytest.raises(tiebeam.InvalidParameter) as refusal, shop.lock(**{"name": name} | options):
        pytest.fail("it is held")
    assert refusal.value.field == field


@pytest.mark.long
def test_a_wait_ends_with_the_release_or_with_its_time(cluster, shop, name):
    def take(wait):
        with shop.lock(name, wait=wait) as held:
            return held.fence

    with ThreadPoolExecutor(2) as pool, shop.lock(name) as first:
        began = time.monotonic()
        with pytest.raises(tiebeam.Conflict):
            take(0.5)
        assert time.monotonic() - began >= 0.5
        second = pool.submit(take, None)
        wait_for_waiters(cluster, 1)
        third = pool.submit(take, PATIENCE)
        wait_for_waiters(cluster, 2)
    assert first.fence < second.result() < third.result()


@pytest.mark.long
def test_several_holders(shop, name):
    with shop.lock(name, holders=2) as first, shop.lock(name, holders=2, wait=0) as second:
        assert first.fence < second.fence
        with pytest.raises(tiebeam.Conflict), shop.lock(name, holders=2, wait=0):
            pytest.fail("three hold it")


@pytest.mark.long
def test_a_thread_renews_the_lock_until_it_is_broken(cluster, shop, name):
    with pytest.raises(tiebeam.LockLost, match=name), shop.lock(name, ttl=SHORTEST_TTL) as held:
        outlast_the_shortest_ttl(shop)
        assert not held.lost and holders(shop, name)
        break_lock(cluster, name)
        wait_for("the loss", lambda: held.lost)
        with pytest.raises(tiebeam.LockLost):
            held.check()
    assert next_fence(shop, name) > held.fence


@pytest.mark.long
@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_the_lock_is_lost_while_the_cluster_is_silent(make_cluster, name):
    cluster = make_cluster()
    with (
        locker(cluster) as shop,
        pytest.raises(tiebeam.LockLost),
        shop.lock(name, ttl=SHORTEST_TTL) as held,
    ):
        cluster.nodes[0].pause()
        wait_for("the loss", lambda: held.lost)
    wait_for("the thread's end", lambda: name not in str(threading.enumerate()))


@pytest.mark.long
def test_tasks_take_turns(shop, name):
    steps = []

    async def work(client):
        async with client.lock(name) as held:
            steps.append(held.fence)
            with pytest.raises(tiebeam.Conflict):
                async with client.lock(name, wait=0.05):
                    pytest.fail("two hold it")
            steps.append(held.fence)

    async def main():
        async with asynchronous(shop) as client:
            await asyncio.gather(*(work(client) for _ in range(5)))

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
    assert steps == sorted(steps) and len(set(steps)) == 5


@pytest.mark.long
def test_a_task_renews_the_lock_until_it_is_broken(cluster, shop, name):
    async def main():
        async with asynchronous(shop) as client, client.lock(name, ttl=SHORTEST_TTL) as held:
            await asyncio.to_thread(outlast_the_shortest_ttl, shop)
            assert not held.lost and holders(shop, name)
            break_lock(cluster, name)
            while not held.lost:
                await asyncio.sleep(0.1)

    with pytest.raises(tiebeam.LockLost, match=name):
        asyncio.run(asyncio.wait_for(main(), PATIENCE))


@pytest.mark.long
def test_a_cancelled_task_leaves_the_queue_or_frees_the_lock(cluster, shop, name):
    async def hold(client):
        async with client.lock(name, ttl=120):
            await asyncio.Event().wait()

    async def main():
        async with asynchronous(shop) as client:
            holder = asyncio.create_task(hold(client))
            await asyncio.to_thread(wait_for, "a holder", lambda: holders(shop, name))
            waiter = asyncio.create_task(hold(client))
            await asyncio.to_thread(wait_for_waiters, cluster, 1)
            for task in (waiter, holder):
                task.cancel()
                await asyncio.wait([task])
                await asyncio.to_thread(wait_for_waiters, cluster, 0)

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
    assert holders(shop, name) == []
