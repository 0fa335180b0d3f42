"""The event streams of both clients."""

from __future__ import annotations

import time
from typing import Any, Callable

import pytest

import tiebeam
from stub import Cluster, Drop, Http, Node, Refuse
from tiebeam import Gap
from tiebeam._protocol import POLL_S

Connect = Callable[..., Any]
Arguments = dict[str, Any]


def test_a_poll_is_repeated_with_its_marks_through_many_lost_masters(
    connect: Connect, nodes: list[Node], cluster: Cluster, arguments: Arguments
) -> None:
    cluster._event(kind="stage")
    events = connect(nodes[0].url, **arguments).events(since="0.0")
    assert next(events).cursor == "1.0"
    cluster._event(kind="stage")
    nodes[0].script.extend([Drop(after=True), Http(503), Drop()])
    assert next(events).cursor == "2.0"
    events.close()
    again = [{"jobs": "mine", "since": "1.0", "progress": "1.1"}, POLL_S]
    assert [seen.params for seen in nodes[0].seen[1:]] == [again] * 4


def test_the_first_poll_fetches_a_cursor_and_proves_no_idleness(
    connect: Connect, nodes: list[Node], cluster: Cluster, arguments: Arguments
) -> None:
    cluster._event(kind="stage")
    nodes[0].script.append(Drop())
    assert list(connect(nodes[0].url, **arguments).events(idle_timeout=0)) == []
    first, second = {"jobs": "mine"}, {"jobs": "mine", "since": "1.0", "progress": "1.1"}
    assert [seen.params for seen in nodes[0].seen] == [[first, 0], [first, 0], [second, 1]]


def test_a_wrong_filter_is_an_error(
    connect: Connect, nodes: list[Node], arguments: Arguments
) -> None:
    nodes[0].script.append(Refuse(-32602, "no such kind"))
    with pytest.raises(tiebeam.InvalidArguments, match="no such kind"):
        next(connect(nodes[0].url, **arguments).events(kinds=["nonsense"], idle_timeout=0))


def test_a_gap_is_handed_out(
    connect: Connect, nodes: list[Node], cluster: Cluster, arguments: Arguments
) -> None:
    cluster.events.append({"gap": {"from": "1.0", "to": "7.0"}})
    cluster.events.append({"cursor": "7.0", "kind": "stage"})
    cluster.events.append({"cursor": "8.0", "kind": "stage"})
    cluster.events.append({"kind": "progress", "job": "11.1"})
    events = connect(nodes[0].url, **arguments).events(since="0.0", kinds=["stage"])
    assert next(events) == Gap("1.0", "7.0")
    assert [next(events).cursor for _ in range(3)] == ["7.0", "8.0", None]
    assert nodes[0].seen[0].params[0] == {"jobs": "mine", "kinds": ["stage"], "since": "0.0"}


def test_a_daemon_without_long_polls_says_so(
    connect: Connect, nodes: list[Node], arguments: Arguments
) -> None:
    nodes[0].script.append(Refuse(-32601, "no method events"))
    with pytest.raises(tiebeam.UnknownMethod, match="upgrade the cluster"):
        next(connect(nodes[0].url, **arguments).events())


def test_neither_a_slow_caller_nor_a_lost_connection_is_taken_for_idleness(
    connect: Connect, nodes: list[Node], cluster: Cluster, arguments: Arguments
) -> None:
    cluster._event(kind="stage")
    events = connect(nodes[0].url, **arguments).events(since="0.0", idle_timeout=0.01)
    for number in (1, 2):
        assert next(events).cursor == f"{number}.0"
        cluster._event(kind="stage")
        time.sleep(0.02)
    nodes[0].script.append(Drop())
    assert next(events).cursor == "3.0"
