"""The secret HTTP headers of a feed."""

import json

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.receiver import Receiver
from lab.records import wait_for_record

# It has no digit, because an error hides every word that mixes letters and digits.
TOKEN = "zqxheadertokenjvk"
HEADERS = f"Authorization: Bearer {TOKEN}\nX-Route: ops: night\n"
SENT = {"authorization": f"Bearer {TOKEN}", "x-route": "ops: night"}


def own_headers(post):
    return {name: value for name, value in post.headers.items() if name in SENT}


def headers_about(receiver, job):
    message = receiver.about(job)
    return own_headers(next(post for post in receiver.posts if post.message == message))


def refused_field(feed, form=None, **fields):
    with pytest.raises(tiebeam.InvalidParameter) as refusal:
        feed(form, **fields)
    assert TOKEN not in f"{refusal.value} {refusal.value.hint}"
    return refusal.value.field


@pytest.mark.parametrize("form", ["webhook", "slack", "teams"])
def test_messages_and_tests_carry_the_headers(cluster, feed, receiver, form):
    feed(form, to=receiver.url, headers=HEADERS)
    wait_for("a message", lambda: receiver.posts)
    cluster.output("feed_test", name="ops")
    assert [own_headers(post) for post in receiver.posts[:2]] == [SENT, SENT]
    assert receiver.posts[0].headers["content-type"] == "application/json"


def test_headers_stay_until_they_are_replaced_or_emptied(cluster, feed, receiver):
    feed(to=receiver.url, headers=HEADERS)
    assert headers_about(receiver, feed(what={"kinds": ["modify"]})) == SENT
    assert headers_about(receiver, feed(headers="X-Route:day\r\n")) == {"x-route": "day"}
    assert headers_about(receiver, feed(headers="")) == {}
    assert "headers" not in cluster.client.config_get("feeds/ops")


@pytest.mark.parametrize(
    "line",
    ["{}", ": {}", "X Key: {}", "Schlüssel: {}", "X-Key: {}\rX-Other: b"]
    + ["Content-Type: {}", "HOST: {}", "webhook-id: {}", "Webhook-Other: {}"],
)
def test_a_bad_or_reserved_header_is_refused(feed, receiver, line):
    feed(to=receiver.url, headers=HEADERS)
    assert refused_field(feed, headers=HEADERS + line.format(TOKEN)) == "headers"


def test_a_feed_without_http_takes_no_headers(feed):
    assert refused_field(feed, "lines", to="file", headers=HEADERS) == "headers"


@pytest.mark.parametrize(("again", "sent"), [(HEADERS, SENT), ("", {})], ids=["given", "emptied"])
def test_headers_do_not_follow_a_feed_to_another_host(feed, receiver, again, sent):
    feed(to=receiver.url, headers=HEADERS)
    assert refused_field(feed, to=receiver.url) == "headers", "it may have been https before"
    with Receiver() as other:
        assert refused_field(feed, to=other.url) == "headers"
        assert headers_about(other, feed(to=other.url, headers=again)) == sent


def test_a_definition_has_the_headers_as_a_secret(cluster, feed, receiver):
    feed(to=receiver.url, headers=HEADERS)
    definition = cluster.output("cluster_export")
    entry = definition["feeds"]["ops"]
    to, headers = entry["to"]["$secret"], entry["headers"]["$secret"]

    def apply(secrets):
        return cluster.exec("cluster_apply", definition=definition, secrets=secrets).check()

    assert apply({}).revision is None
    assert apply({to: receiver.url, headers: HEADERS}).revision is None
    with Receiver() as other, pytest.raises(tiebeam.TiebeamError, match="headers"):
        apply({to: other.url})
    assert headers_about(receiver, apply({headers: "X-Route: day"}).job_id) == {"x-route": "day"}
    entry["headers"] = HEADERS
    with pytest.raises(tiebeam.InvalidParameter, match="secret"):
        apply({})
    del entry["headers"]
    assert headers_about(receiver, apply({}).job_id) == {}


def test_an_echoed_value_is_in_no_answer_and_no_file(cluster, feed, receiver):
    receiver.status, receiver.body = 401, f'expired: "Bearer {TOKEN}"'.encode()
    job = feed(to=receiver.url, headers=HEADERS)
    failed = cluster.exec("feed_test", name="ops")
    assert "401 Unauthorized: expired" in failed.description
    wait_for_record(cluster, failed.job_id)
    wait_for("the problem", lambda: "expired" in str(cluster.output("cluster_info")["health"]))
    reads = ["feed_list", "cluster_info", "cluster_export", "config_get"]
    answers = {read: cluster.output(read) for read in reads}
    answers |= {one: cluster.client.info(one) for one in (job, failed.job_id)}
    answers["messages"] = [post.message for post in receiver.posts]
    places = {place: json.dumps(answer).encode() for place, answer in answers.items()}
    node = cluster.nodes[0]
    node.stop()
    places |= {path: path.read_bytes() for path in node.folder.rglob("*") if path.is_file()}
    node.start()
    assert not [place for place, content in places.items() if TOKEN.encode() in content]
