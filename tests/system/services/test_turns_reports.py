"""What a report says of turns, and what the answer of `values` says. Servers are only reports."""

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.servers import SILENT_S, listing, tried
from lab.turns import assert_stays
from lab.watchers import POLL_S, Service, digests, wait_for_watchers


class Claimant:
    """Reports as a watcher does that has installed the present values."""

    def __init__(self, service, host):
        self.line = service.connect()
        now = self.line.values().result()
        self.claim = {"host": host, "template": service.name, "batch": "1", "silent_s": SILENT_S}
        self.claim |= {"tried": tried(now), "good_revision": now["revision"], "retried": 0}
        assert self.say()["must_wait"] is True

    def version(self):
        return tried(self.line.values().result())

    def say(self, **fields):
        return self.line.values(report=self.claim | fields).result()

    def begin_to_ask(self, seconds=POLL_S):
        now = self.line.values().result()
        claim = self.claim | {"wants": tried(now)}
        return self.line.values(seconds, known=digests(now), report=claim)

    def must_wait(self, seconds=1):
        return self.begin_to_ask(seconds).result().get("must_wait", False)

    def take_turn(self, **fields):
        assert not self.must_wait(POLL_S)
        self.say(installing=self.version(), has_turn=True, **fields)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    with Service(cluster) as service:
        service.set("one")
        yield service


@pytest.fixture
def servers(service):
    """Three that are behind."""
    claimants = [Claimant(service, host) for host in ("a", "b", "c")]
    service.set("two")
    return claimants


def row_of(service, host):
    rows = listing(service.cluster, path=service.path).output
    return next(row for row in rows if row["host"] == host)


def test_a_waiting_call_ends_with_its_turn(cluster, servers):
    first, second, _ = servers
    first.take_turn()
    assert second.must_wait()
    call = second.begin_to_ask()
    wait_for_watchers(cluster, 1)
    first.say(tried=first.version())
    assert not call.result().get("must_wait")


@pytest.mark.long
def test_a_waiting_call_ends_with_other_values_but_gets_no_turn(cluster, service, servers):
    first, second, _ = servers
    first.take_turn()
    call = second.begin_to_ask()
    wait_for_watchers(cluster, 1)
    service.set("three")
    assert call.result()["must_wait"] is True
    assert second.must_wait(), "the first still installs"


def test_one_silent_server_stops_nobody_and_two_stop_all(service, servers):
    first, second, third = servers
    first.take_turn(silent_s=1)
    second.take_turn(silent_s=1)
    assert row_of(service, "a")["state"] == "failing"
    wait_for("silence", lambda: row_of(service, "b")["state"] == "failing")
    assert third.must_wait()
    assert row_of(service, "c")["held_up_by"] in ("a", "b")
    service.set("three")
    third.take_turn()


@pytest.mark.long
def test_two_that_were_killed_in_their_turns_hold_up_the_others_until_a_retry(cluster, servers):
    first, second, third = servers
    for server in (first, second):
        server.take_turn()
        server.say(died=f"{server.version()}:0")
    assert_stays(third.must_wait, True)
    cluster.output("template_release", retry=True)
    third.take_turn()


def test_a_report_without_a_batch_is_not_told_to_wait(servers):
    assert "must_wait" not in servers[0].say(batch=None)


def test_bad_members_are_refused(servers):
    [server, *_] = servers
    for bad in [
        *({"batch": bad} for bad in ("0", "0%", "101%", "half", "9" * 5000)),
        *({key: "0" * 5000} for key in ("wants", "broke", "died")),
        {"has_turn": "yes"},
        {"good_revision": -1},
    ]:
        reply = server.line.values(report=server.claim | bad).reply()
        assert reply.get("error", {}).get("code") == tiebeam.InvalidArguments.code, str(bad)[:40]
