"""A message names its machines, and a job with child jobs sends one."""

import pytest

from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.site import open_site


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        for name in ("m1", "m2"):
            site.machine(name, targets={"PSU": "1.0"})
        for version in ("1.0", "2.0", "3.0"):
            site.image("PSU", version)
        # A change is archived after its answer, and a new feed would then send it.
        wait_for_record(site.cluster, site.cluster.output("config_log", limit=1)[0]["job"])
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


def titles_until_a_change(receiver, change):
    """The chat's first lines, without the cluster, the job's id and the final change."""
    last = change()
    wait_for("the last message", lambda: f"job {last} " in str(receiver.taken()))
    return [one["text"].partition("\n")[0].split(" ", 3)[3] for one in receiver.taken()[:-1]]


def test_a_new_chat_gets_one_message_for_a_plan_and_one_for_its_update(
    cluster, feed, receiver, change
):
    feed("slack", to=receiver.url)
    plan = cluster.output("firmware_update", devices="all", to="2.0")["plan"]
    wait_for_record(cluster, plan)
    wait_for_record(cluster, cluster.exec("firmware_update", plan=plan, batch=2).check().job_id)
    assert titles_until_a_change(receiver, change) == [
        "feed_set on feeds/ops by admin: ok",
        "firmware_update on m[1-2] by admin: planned",
        "firmware_update on m[1-2] by admin: ok",
    ]


def test_a_named_child_job_is_sent_unless_its_parent_is(cluster, feed, receiver, change):
    names = ["firmware_flash", "device_power", "config_set"]
    feed("slack", to=receiver.url)
    wait_for("the first message", receiver.taken)
    feed(what={"names": names})
    receiver.posts.clear()
    cluster.output("firmware_update", devices="m1", to="3.0", unseen=True)
    wait_for_record(cluster, cluster.exec("device_power", devices="all", to="on").check().job_id)
    assert titles_until_a_change(receiver, change) == [
        "firmware_flash on m1 by admin: ok",
        "device_power on m[1-2] by admin: ok",
    ]


def test_a_webhook_gets_each_child_job_with_its_device(cluster, feed, receiver):
    feed(to=receiver.url, what={"names": ["device_power"]})
    receiver.about(cluster.exec("device_power", devices="all", to="on").job_id)
    assert sorted(one["data"]["devices"] for one in receiver.taken()) == [
        ["m1"],
        ["m1", "m2"],
        ["m2"],
    ]


def test_markup_in_a_path_stays_in_a_code_span(cluster, feed, receiver):
    feed("slack", to=receiver.url, what={"names": ["config_set"]})
    cluster.client.config_set("app/@channel", 1)
    assert " on `app/@channel` by " in wait_for("a message", receiver.taken)[0]["text"]
