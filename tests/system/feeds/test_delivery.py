"""Nothing is lost when a receiver fails or a master dies."""

import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from lab.cluster import QUICK_ELECTIONS, lacking, program, wait_for
from lab.neighbour import printed_by
from lab.receiver import Receiver
from lab.restore import back_up
from lab.seeds import dice

SECRET = "whsec_" + "abcd" * 8


def row(cluster):
    return cluster.output("feed_list")[0]


def test_a_refused_message_is_repeated_and_the_others_wait(cluster, feed, receiver, change):
    receiver.status = 503
    jobs = [feed(to=receiver.url), change(), change()]
    wait_for("a second try", lambda: len(receiver.posts) > 1)
    assert {post.message["data"]["job"] for post in receiver.posts} == {jobs[0]}
    stuck = row(cluster)
    assert set(stuck) == {"name", "as", "to", "what", "cursor", "behind", "error"}
    assert "503" in stuck["error"]
    assert stuck["behind"] >= 3
    receiver.status = 204
    last = int(receiver.about(jobs[-1])["id"])
    assert receiver.jobs() == jobs
    wait_for("the cursor moves", lambda: row(cluster)["cursor"] >= last, pause=0.5)
    assert row(cluster)["error"] is None


def test_a_new_address_gets_what_the_old_one_refused(feed, receiver, change):
    receiver.status = 404
    feed(to=receiver.url, secret=SECRET, what={"names": ["config_set"]})
    missed = change()
    wait_for("a try", lambda: receiver.posts)
    with Receiver() as other:
        feed(to=other.url)
        other.about(last := change())
    assert other.jobs() == [missed, last]
    assert Webhook(SECRET).verify(other.posts[0].body, other.posts[0].headers)


def test_a_silent_receiver_holds_up_no_other_feed(feed, receiver, change):
    with Receiver() as silent:
        silent.answering.clear()
        first = feed(name="asleep", to=silent.url)
        silent.about(first)
        feed(to=receiver.url)
        receiver.about(change())
        assert set(silent.jobs()) == {first}


def test_a_feed_that_is_made_again_does_not_send_what_lay_between(cluster, feed, receiver, change):
    receiver.about(feed(to=receiver.url))
    cluster.output("feed_remove", name="ops")
    between = change()
    receiver.about(feed(to=receiver.url))
    assert between not in receiver.jobs()


@pytest.mark.parametrize(
    ("count", "period", "seconds"),
    [(100, 6, 14), pytest.param(1000, 10, 65, marks=pytest.mark.long)],
)
def test_each_job_arrives_in_order_while_masters_die(
    make_cluster, receiver, count, period, seconds
):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    what = {"names": ["config_set"]}
    cluster.output("feed_set", name="ops", to=receiver.url, secret=SECRET, what=what)

    def change(number):
        # The pace spreads the jobs over several masters.
        time.sleep(4 * seconds / count)
        return cluster.exec("config_set", path=f"app/k{number}", value=number).check().job_id

    kills, due = 0, time.monotonic() + period
    with ThreadPoolExecutor(4) as pool:
        runs = [pool.submit(change, number) for number in range(count)]
        while kills < seconds // period or not runs[-1].done():
            time.sleep(max(1, due - time.monotonic()))
            master = cluster.master()
            master.kill9()
            kills, due = kills + 1, time.monotonic() + period
            cluster.master()
            master.start()
    jobs = {run.result() for run in runs}
    wait_for("all jobs", lambda: set(receiver.jobs()) >= jobs, pause=0.5)
    by_id = {}
    for post in receiver.posts:
        message = Webhook(SECRET).verify(post.body, post.headers)
        job = message["data"]["job"]
        assert by_id.setdefault(int(message["id"]), job) == job
    assert list(by_id) == sorted(by_id)
    assert sorted(by_id.values()) == sorted(jobs)
    print(
        f"{len(jobs)} jobs, {kills} kills, {len(receiver.posts)} posts, {len(by_id)} ids in order"
    )


def test_a_restored_cluster_is_silent_until_its_feed_is_set(make_cluster, receiver, tiebeamd):
    cluster = make_cluster()
    cluster.output("feed_set", name="ops", to=receiver.url)
    receiver.about(cluster.client.config_set("app/x", 1).job_id)
    assert "feed ops is paused: tiebeam feed set ops" in back_up(cluster, tiebeamd)()
    cluster.client, sent = cluster.connect(), len(receiver.posts)
    job = cluster.client.config_set("app/x", 2).job_id
    feeds = {"ops": {"to": {"$secret": "url"}, "what": {"kinds": ["modify"]}}}
    cluster.output("cluster_apply", definition={"feeds": feeds}, secrets={"url": receiver.url})
    assert "has paused the feed ops" in str(cluster.output("cluster_info")["health"])
    # The master looks for new records four times a second.
    time.sleep(2)
    assert len(receiver.posts) == sent
    cluster.cli("feed", "set", "ops")
    receiver.about(job)
    assert "paused" not in str([cluster.output("cluster_info"), cluster.output("feed_list")])


@pytest.mark.long
def test_a_restored_cluster_uses_no_id_again(make_cluster, receiver, tmp_path):
    cluster = make_cluster()
    [node], backup = cluster.nodes, tmp_path / "backup.tar"
    passphrase = ["--passphrase-file", cluster.password_file]
    cluster.output("feed_set", name="ops", to=receiver.url)
    printed_by(program("tiebeamd"), "backup", "--data", node.data, "--to", backup, *passphrase)
    node.stop()
    shutil.rmtree(node.data)
    node.create("restore", "--from", backup, *passphrase)
    node.start()
    job = cluster.connect().config_set("app/x", 1).job_id
    cluster.connect().jobs.feed_set(name="ops")
    assert re.fullmatch(r"2-\d+", receiver.about(job)["id"])
    # JavaScript rounds larger numbers.
    assert int(receiver.about(job)["id"].removeprefix("2-")) < 2**53
    job = cluster.connect().jobs.feed_test(name="ops").job_id
    number = re.fullmatch(r"2-test-11-(\d+)", receiver.about(job)["id"])[1]
    assert job != f"11.{number}"


def test_a_feed_that_nobody_takes_for_an_hour_is_a_problem(make_cluster, receiver, tmp_path):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    clock = tmp_path / "clock"
    clock.write_text("+0\n")
    environment = {
        "LD_PRELOAD": library or lacking("faketime"),
        "FAKETIME_TIMESTAMP_FILE": clock,
        "FAKETIME_CACHE_DURATION": 1,
    }
    cluster = make_cluster(environment=environment)

    def problem():
        return "night-shift" in cluster.cli("status", "--json", check=False).stdout

    receiver.status = 503
    cluster.output("feed_set", name="night-shift", to=receiver.url)
    wait_for("a second try", lambda: len(receiver.posts) > 1)
    assert not problem()
    (tmp_path / "later").write_text("+61m\n")
    (tmp_path / "later").replace(clock)
    wait_for("the problem", problem, pause=1)
    receiver.status = 200
    wait_for("its end", lambda: not problem(), pause=1)


@pytest.mark.long
def test_records_that_were_deleted_unsent_are_one_gap(make_cluster, receiver):
    cluster = make_cluster(settings={"history.bytes_max": "64MiB"})
    receiver.status = 503
    cluster.output("feed_set", name="ops", to=receiver.url)
    first = int(wait_for("a try", lambda: receiver.posts)[0].message["id"])

    def change():
        return cluster.exec("config_set", path="app/x", value=dice().randbytes(30000).hex()).job_id

    until = time.monotonic() + 800
    while "below the floor are given up" not in cluster.nodes[0].log():
        assert time.monotonic() < until, "no unsent record was deleted"
        change()
    # A master that goes on may still send what it had read before the cut.
    cluster.nodes[0].stop()
    receiver.status = 200
    cluster.nodes[0].start()
    receiver.about(change())
    gap, *rest = receiver.taken()
    assert gap["type"] == "gap"
    assert gap["data"]["from"] <= first < gap["data"]["to"] < int(rest[0]["id"])
    assert {message["type"] for message in rest} == {"job.ok"}
