"""What a webhook is sent, and what stays in the cluster."""

import base64
import json

import pytest
import tiebeam
from standardwebhooks import Webhook, WebhookVerificationError

from lab.cluster import wait_for
from lab.receiver import PATH, Receiver

KEY = base64.b64encode(b"twenty-four bytes of key").decode()
SECRET = f"whsec_{KEY}"
FAILS = {"argv": ["/bin/sh", "-c", "echo private; echo private >&2; exit 3"]}


def trouble(cluster, word=""):
    """The error of a feed's earlier address may stand for a moment, so a word is awaited."""

    def look():
        error = cluster.output("feed_list")[0]["error"]
        return error and word in error.lower() and error

    return wait_for(f"an error with {word!r}", look)


def test_a_message_tells_who_did_what_and_why(cluster, feed, receiver, change):
    change()
    first = feed(to=receiver.url)
    result = cluster.client.exec("config_set", {"path": "app/y", "value": 2}, reason="CHG 812 ü")
    message = receiver.about(result.job_id)
    record = next(iter(cluster.client.history(name="config_set", limit=1)))
    assert receiver.jobs() == [first, result.job_id]
    assert (message["id"], message["type"]) == (str(record["index"]), "job.ok")
    assert message["timestamp"] == cluster.client.info(result.job_id)["stages"]["finished"]
    assert message["data"] == {
        "cluster": "test",
        "job": result.job_id,
        "name": "config_set",
        "kind": "modify",
        "user": "admin",
        "outcome": "ok",
        "reason": "CHG 812 ü",
        "error": None,
        "revision": result.revision,
        "whole": None,
        "devices": [],
        "paths": ["app/y"],
        "database": None,
        "url": f"{cluster.nodes[0].url}/console/jobs/{result.job_id}",
    }
    post = receiver.posts[-1]
    assert (post.path, post.headers["content-type"]) == (PATH, "application/json")
    assert post.headers["webhook-id"] == message["id"]
    assert "webhook-signature" not in post.headers


def test_a_failure_is_told_without_parameters_and_output(cluster, feed, receiver):
    feed(to=receiver.url)
    message = receiver.about(cluster.start("command_run", FAILS))
    assert message["type"] == "job.failed"
    assert message["data"]["error"]
    assert "private" not in json.dumps(message)


def test_the_library_of_standard_webhooks_verifies_each_signature(cluster, feed, receiver):
    receiver.about(feed(to=receiver.url, secret=SECRET))
    cluster.output("feed_test", name="ops")
    types = [Webhook(SECRET).verify(post.body, post.headers)["type"] for post in receiver.posts]
    assert types[:2] == ["job.ok", "test"]
    with pytest.raises(WebhookVerificationError):
        Webhook("whsec_" + "A" * 32).verify(receiver.posts[0].body, receiver.posts[0].headers)


def test_two_tests_are_not_taken_for_a_repetition(cluster, feed, receiver):
    feed(to=receiver.url)
    for _ in range(2):
        cluster.output("feed_test", name="ops")
    assert len({each["id"] for each in receiver.taken() if each["type"] == "test"}) == 2


def test_reads_and_dry_runs_are_not_sent(cluster, feed, receiver, change):
    first = feed(to=receiver.url)
    cluster.output("node_list")
    change(dry_run=True)
    receiver.about(last := change())
    assert receiver.jobs() == [first, last]


def test_each_key_of_a_filter_must_match(cluster, feed, receiver, change):
    alice = cluster.user("alice", "exaadm")
    what = {"kinds": ["read"], "names": ["user_info", "config_set"], "users": ["alice"]}
    feed(to=receiver.url, what=what | {"outcomes": ["ok"]})
    change(alice)
    alice.exec("node_list")
    cluster.output("user_info", username="alice")
    assert not alice.exec("user_info", {"username": "nobody"}, check=False).ok
    receiver.about(wanted := alice.exec("user_info", {"username": "alice"}).job_id)
    assert receiver.jobs() == [wanted]


def test_a_start_of_a_node_is_an_event(cluster, feed, receiver):
    feed(to=receiver.url, what={"kinds": ["event"]})
    cluster.nodes[0].restart()
    message = wait_for("an event", receiver.taken)[0]
    assert message["type"].startswith("event.")
    assert message["data"]["node"] == 11
    assert message["data"]["text"]


def test_https_takes_the_authority_of_the_receiver(cluster, feed, tmp_path):
    with Receiver(tmp_path) as receiver:
        first = feed(to=receiver.url)
        trouble(cluster, "certificate")
        assert not receiver.posts
        feed(authority=(tmp_path / "authority.pem").read_text())
        receiver.about(first)


def test_an_empty_authority_is_removed_and_nothing_is_lost(cluster, feed, change, tmp_path):
    with Receiver(tmp_path) as receiver:
        authority = (tmp_path / "authority.pem").read_text()
        receiver.status = 503
        jobs = [feed(to=receiver.url, authority=authority), change()]
        trouble(cluster, "503")
        jobs.append(feed(authority=""))
        assert "authority" not in cluster.client.config_get("feeds/ops")
        trouble(cluster, "certificate")
        receiver.status = 200
        jobs.append(feed(authority=authority))
        receiver.about(jobs[-1])
        assert list(dict.fromkeys(receiver.jobs())) == jobs


def test_an_empty_secret_is_removed_and_nothing_is_lost(cluster, feed, receiver, change):
    receiver.status = 503
    jobs = [feed(to=receiver.url, secret=SECRET), change()]
    assert "webhook-signature" in wait_for("a try", lambda: receiver.posts)[0].headers
    jobs.append(feed(secret=""))
    assert "secret" not in cluster.client.config_get("feeds/ops")
    receiver.status = 200
    receiver.about(jobs[-1])
    assert list(dict.fromkeys(receiver.jobs())) == jobs
    about_removal = [post for post in receiver.posts if post.message["data"]["job"] == jobs[-1]]
    assert all("webhook-signature" not in post.headers for post in about_removal)


def test_a_changed_address_gets_everything_from_the_change_on(feed, receiver):
    with Receiver() as other:
        for current in [receiver, other] * 5:
            current.about(feed(to=current.url))


def test_a_redirect_is_a_failure(cluster, feed, receiver):
    receiver.status = 307
    feed(to=receiver.url)
    trouble(cluster, "answers 307")
    assert not cluster.exec("feed_test", name="ops").ok
    assert {post.path for post in receiver.posts} == {PATH}


def test_address_and_secret_are_in_no_answer_and_no_file(cluster, feed):
    with Receiver() as receiver:
        receiver.about(job := feed(to=receiver.url, secret=SECRET))
    # Messages about a failed request are where an address is likely to slip out.
    failed = cluster.exec("feed_test", name="ops")
    assert not failed.ok
    feed(what={})
    trouble(cluster)
    assert receiver.host in cluster.output("feed_list")[0]["to"]
    calls = [
        f"file {job}",
        f"file {failed.job_id}",
        "exec feed_list",
        "config get",
        "config diff 1",
    ]
    places = {call: cluster.cli(*call.split()).stdout.encode() for call in calls}
    node = cluster.nodes[0]
    node.stop()
    places |= {path: path.read_bytes() for path in node.folder.rglob("*") if path.is_file()}
    node.start()
    for word in (b"of-the-hook", KEY.encode()):
        assert not [place for place, content in places.items() if word in content]


def test_only_administrators_see_and_set_feeds(cluster, feed, receiver):
    feed(to=receiver.url)
    bob = cluster.user("bob", "exausers")
    for job in ("feed_set", "feed_test", "feed_remove", "feed_list"):
        with pytest.raises(tiebeam.Forbidden):
            bob.exec(job, {} if job == "feed_list" else {"name": "ops"})


@pytest.mark.parametrize(
    "wrong",
    [
        {"to": "no address"},
        {"as": "pigeon"},
        {"as": "lines", "to": "other.jsonl"},
        {"as": "lines", "to": "file", "name": "../ops"},
        {"as": "mail", "to": "-v@example.invalid"},
        {"as": "mail", "to": "ops@example.invalid\nSubject: other"},
        {"secret": "whsec_not base64"},
        {"authority": "no certificate"},
        {"what": {"outcome": ["failed"]}},
        {"what": {"outcomes": ["faild"]}},
        {"what": {"kinds": ["all"]}},
    ],
    ids=str,
)
@pytest.mark.usefixtures("feed")
def test_a_feed_that_cannot_work_is_refused(cluster, receiver, wrong):
    with pytest.raises((tiebeam.InvalidParameter, tiebeam.JobFailed)):
        cluster.output("feed_set", {"name": "ops", "to": receiver.url} | wrong)
    assert cluster.output("feed_list") == []
