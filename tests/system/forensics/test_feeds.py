"""Logins, denials and checkpoints as feeds."""

import contextlib
import json

import pytest
import tiebeam

from forensics.commands import copy_folder, save_checkpoint, verify
from lab.cluster import wait_for
from lab.receiver import Receiver


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def feed(cluster):
    """`feed(kinds=…)` returns the receiver of a new feed."""
    with contextlib.ExitStack() as stack:

        def set_feed(**what):
            receiver = stack.enter_context(Receiver())
            name = f"feed{len(cluster.output('feed_list'))}"
            cluster.output("feed_set", name=name, to=receiver.url, what=what)
            stack.callback(cluster.output, "feed_remove", name=name)
            return receiver

        yield set_feed


def messages(receiver, kind):
    return [message for message in receiver.taken() if message["type"].startswith(kind)]


def test_logins_failed_logins_and_denials_reach_a_feed_of_access(cluster, feed):
    siem, others = feed(kinds=["access"]), feed(kinds=["modify", "event", "checkpoint"])
    eve = cluster.user("eve", "exausers")
    with pytest.raises(tiebeam.Forbidden):
        eve.exec("user_delete", {"username": "admin"})
    with pytest.raises(tiebeam.LoginFailed):
        cluster.connect("eve", "not-the-password").state()

    def of_eve():
        found = {one["type"]: one["data"] for one in siem.taken() if one["data"]["user"] == "eve"}
        return len(found) == 3 and found

    found = wait_for("three messages", of_eve)
    assert set(found) == {"access.login", "access.login_failed", "access.denied"}
    assert found["access.denied"]["object"] == "user_delete"
    for data in found.values():
        assert data["count"] == 1 and data["source"].startswith("127.") and "object" in data
    assert messages(siem, "access.") == siem.taken()
    assert b"not-the-password" not in b"".join(post.body for post in siem.posts)
    # A feed keeps the order of the history, so nothing earlier comes after this job.
    others.about(cluster.client.config_set("app/x", 1).job_id)
    assert messages(others, "access.") == []


def test_only_a_feed_that_asks_for_checkpoints_gets_them(cluster, feed, tmp_path):
    vault, others = feed(kinds=["checkpoint"]), feed(kinds=["modify", "event", "access"])
    signed = save_checkpoint(cluster, tmp_path / "printed.json")
    (message,) = wait_for("the checkpoint", vault.taken)
    assert message["type"] == "event.checkpoint"
    assert {name: message["data"][name] for name in signed} == signed
    # A feed keeps the order of the history, so nothing earlier comes after this job.
    others.about(cluster.client.config_set("app/x", 2).job_id)
    assert messages(others, "event.checkpoint") == []

    (tmp_path / "fed.json").write_text(json.dumps(message["data"]))
    verify(copy_folder(cluster.nodes[0], tmp_path / "jobs", signed), tmp_path / "fed.json")
