"""DNS resolution of node names, and the cache of working addresses."""

from __future__ import annotations

from typing import Any

import tiebeam._names as names
from tiebeam._flow import Done, advance
from tiebeam._names import AddressCache, LookUp, Post
from tiebeam._protocol import Reply, Send, SendFailure

OK = Reply(200, {}, b"")
DOWN = SendFailure("nobody is there", sent=False)


def send(url: str = "https://n11.example:20003") -> Send:
    return Send(url, {}, b"", 5.0, 5.0)


def exchange(cache: AddressCache, request: Send, *answers: Any) -> tuple[list[Any], Any]:
    """Returns the lookups and IP addresses that a request tries, and its outcome."""
    steps = cache.post(request)
    step, asked = advance(steps, None), []
    for answer in answers:
        assert not isinstance(step, Done)
        asked.append(step.ip if isinstance(step, Post) else step)
        step = advance(steps, answer)
    assert isinstance(step, Done)
    return asked, step.value


def test_a_member_is_asked_first_where_it_answered_last() -> None:
    cache, lookup = AddressCache(), LookUp("n11.example")
    found = ["10.0.0.1", "10.0.0.2"]
    assert exchange(cache, send(), found, DOWN, OK) == ([lookup, *found], OK)
    assert exchange(cache, send(), OK) == (["10.0.0.2"], OK)
    # It has moved.
    assert exchange(cache, send(), DOWN, ["10.0.0.3"], OK) == (["10.0.0.2", lookup, "10.0.0.3"], OK)


def test_what_may_have_arrived_is_sent_nowhere_else() -> None:
    lost = SendFailure("the connection broke", sent=True)
    asked, outcome = exchange(AddressCache(), send(), ["10.0.0.1", "10.0.0.2"], lost)
    assert (asked[1:], outcome) == (["10.0.0.1"], lost)


def test_an_ip_address_is_not_looked_up() -> None:
    for url in ("https://10.0.0.1:20003", "https://[::1]:20003"):
        assert exchange(AddressCache(), send(url), OK) == ([None], OK)


def test_a_name_that_nobody_knows_is_named() -> None:
    found = names.look_up("no-such-member.invalid")
    assert isinstance(found, SendFailure)
    assert "no-such-member.invalid" in found.reason
    assert not found.sent
    assert exchange(AddressCache(), send(), found)[1] is found
    assert isinstance(names.look_up("localhost"), list)
