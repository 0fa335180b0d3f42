"""What a type checker sees: mypy is the test, pytest only proves that the file is looked at."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any, Union

from tiebeam import (
    AccessRecord,
    AsyncClient,
    Client,
    Event,
    Gap,
    JobRecord,
    JobResult,
    Jobs,
    JobSummary,
    Login,
)

if TYPE_CHECKING:
    from typing_extensions import assert_type

    Happening = Union[Event, Gap]

    def plain(client: Client) -> None:
        assert_type(client.job_list(), list[str])
        assert_type(client.exec("x", {"a": 1}, check=False, reason="r"), JobResult)
        assert_type(client.start("x"), str)
        assert_type(client.config_get("app"), Any)
        assert_type(client.config_set("app/x", 1, timeout=5, reason="r"), JobResult)
        assert_type(client.login(), Login)
        assert_type(client.history(user="a"), Iterator[JobRecord])
        assert_type(client.events(), Iterator[Happening])
        assert_type(client.jobs["anything"](a=1), JobResult)
        client.exec("x", reasn="r")  # type: ignore[call-arg]
        client.start("x", check=False)  # type: ignore[call-arg]
        client.history(nam="x")  # type: ignore[call-arg]
        client.exec(1)  # type: ignore[arg-type]
        Client("n11", passwd="x")  # type: ignore[call-arg]

    def jobs_and_records(client: Client, time: datetime) -> None:
        assert_type(client.jobs(reason="r").config_set(path="app/x", value=1), JobResult)
        assert_type(client.jobs.node_list().output["11"]["address"], str)
        assert_type(client.history(since=time, kind="act", device="d"), Iterator[JobRecord])
        assert_type(client.job_history(since=time), Iterator[JobSummary])
        assert_type(client.access_history(user="a"), Iterator[AccessRecord])
        assert_type(client.upload(b"", "site/a"), int)
        client.jobs.user_craete(username="x")  # type: ignore[attr-defined]
        client.jobs.user_delete(usernam="x")  # type: ignore[call-arg]
        client.jobs.user_delete(username=1)  # type: ignore[arg-type]
        client.jobs.config_set(value=1)  # type: ignore[call-arg]
        client.jobs(reasn="r")  # type: ignore[call-arg]
        client.jobs.node_list().output["11"]["adress"]  # type: ignore[typeddict-item]
        client.job_history(usr="a")  # type: ignore[call-arg]

    async def awaitable(client: AsyncClient) -> None:
        assert_type((await client.jobs.node_list()).output["11"]["id"], int)
        assert_type(await client.download("site/a", "a"), int)
        assert_type(await client.job_list(), list[str])
        assert_type(await client.exec("x"), JobResult)
        assert_type(client.jobs["anything"](a=1), Coroutine[Any, Any, JobResult]).close()
        assert_type(await asyncio.create_task(client.job_list()), list[str])
        assert_type((await asyncio.create_task(client.jobs.node_list())).output["11"]["id"], int)
        client.config_set("app/x", 1)  # type: ignore[unused-coroutine]
        client.jobs.config_set(path="app/x", value=1)  # type: ignore[unused-coroutine]
        as_released: Jobs[Awaitable[JobResult]] = client.jobs
        assert_type((await as_released.node_list()).output["11"]["id"], int)
        assert_type(client.history(), AsyncIterator[JobRecord])
        assert_type(client.events(), AsyncIterator[Happening])
        async with AsyncClient("n11") as entered:
            assert_type(entered, AsyncClient)


def test_the_clients_are_typed() -> None:
    assert Client.asynchronous is False
    assert AsyncClient.asynchronous is True
