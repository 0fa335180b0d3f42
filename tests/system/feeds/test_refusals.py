"""A receiver that refuses a message, or asks for a pause."""

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.receiver import PATH

CHANGES = {"names": ["config_set"]}


def problems(cluster):
    return " ".join(cluster.output("cluster_info")["health"]["problems"])


def problem_with(cluster, word):
    """The problem of an earlier test's feed may stand for a moment, so a word is awaited."""
    return wait_for(word, lambda: word in (text := problems(cluster)) and text)


def test_410_pauses_the_feed_until_feed_set(cluster, feed, receiver, change):
    receiver.status = 410
    feed(to=receiver.url, what=CHANGES)
    jobs = [change(), change()]
    assert "the feed ops is stuck" in problem_with(cluster, "paused")
    receiver.status = 200
    assert cluster.exec("feed_set", name="ops").check().revision is None
    receiver.about(jobs[-1])
    assert receiver.jobs() == jobs
    assert [post.status for post in receiver.posts] == [410, 200, 200]
    wait_for("its end", lambda: "the feed" not in problems(cluster))


def test_a_refused_message_is_a_problem_until_somebody_skips_it(cluster, feed, receiver, change):
    receiver.status, receiver.body = 400, f"invalid_payload at {PATH}".encode()
    feed(to=receiver.url, what=CHANGES)
    change()
    later = change()
    problem = problem_with(cluster, "invalid_payload")
    refused = receiver.posts[0].message["id"]
    assert "400 Bad Request: invalid_payload" in problem and f"skip: {refused}`" in problem
    assert "of-the-hook" not in problem
    with pytest.raises(tiebeam.InvalidParameter):
        feed(skip=10**9)
    feed(skip=refused)
    wait_for("the next one", lambda: receiver.posts[-1].message["id"] != refused)
    receiver.status = 200
    receiver.about(later)
    assert receiver.jobs() == [later]


def test_a_problem_does_not_quote_an_echoed_message(cluster, feed, receiver, change):
    receiver.status, receiver.body = 422, b"cannot parse: salary of b"
    feed(to=receiver.url, what=CHANGES)
    change(reason="salary of bob")
    assert "salary" not in problem_with(cluster, "422")


@pytest.mark.parametrize(
    ("form", "body"),
    [("slack", b'{"ok":false,"error":"not_authed"}'), ("teams", b"it returned HTTP error 429")],
)
def test_a_refusal_with_200_is_no_delivery(cluster, feed, receiver, form, body):
    feed(form, to=receiver.url, what=CHANGES)
    assert cluster.exec("feed_test", name="ops").ok
    receiver.body = body
    assert "does not take the message" in cluster.exec("feed_test", name="ops").description


def test_a_redirect_is_a_problem_at_once(cluster, feed, receiver, change):
    receiver.status = 302
    feed(to=receiver.url, what=CHANGES)
    change()
    assert "the feed ops is stuck" in problem_with(cluster, "302 Found")


def test_a_login_in_the_url_is_sent_as_basic(cluster, feed, receiver):
    feed(to=receiver.url.replace("//", "//bob:p%40ss@"), what=CHANGES)
    cluster.exec("feed_test", name="ops").check()
    assert receiver.posts[0].headers["authorization"] == "Basic Ym9iOnBAc3M="


@pytest.mark.parametrize("status", [429, 503])
def test_retry_after_sets_the_pause(cluster, feed, receiver, change, status):
    receiver.status, receiver.headers = status, {"Retry-After": "900"}
    feed(to=receiver.url, what=CHANGES)
    job = change()
    wait_for("the error", lambda: "a pause of 900 s" in str(cluster.output("feed_list")))
    wait_for("no problem", lambda: "the feed" not in problems(cluster))
    receiver.status = 200
    feed()
    receiver.about(job)
    assert [post.status for post in receiver.posts] == [status, 200]
