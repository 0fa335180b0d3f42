"""Jobs that begin at a given time."""

import datetime
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.cluster import wait_for

ZONE = datetime.timezone(datetime.timedelta(hours=5, minutes=30))


def in_seconds(seconds):
    return datetime.datetime.fromtimestamp(int(time.time()) + seconds, ZONE)


def defer(cluster, moment, job="config_set", params=None, caller=None, **kwargs):
    params = params or {"path": "app/night", "value": moment.isoformat()}
    kwargs |= {"params": params, "not_before": moment.isoformat()}
    return (caller or cluster.client).call("job_start", [job, kwargs])


def assert_ran_after(cluster, job, moment):
    cluster.result(job).check()
    record = cluster.client.info(job)
    assert datetime.datetime.fromisoformat(record["scheduling"]["not_before"]) == moment
    assert datetime.datetime.fromisoformat(record["stages"]["executed"]) >= moment


def test_a_job_blocks_nobody_before_its_time_and_can_be_cancelled(cluster):
    job = defer(cluster, in_seconds(86_400))
    cluster.output("config_set", path="app/night", value="now")
    assert not cluster.client.result(job).finished
    assert cluster.client.cancel(job) == "cancelled"
    assert cluster.result(job).name == "CANCELLED"
    assert cluster.client.config_get("app/night") == "now"


def test_the_deadline_counts_from_the_beginning(cluster):
    moment = in_seconds(7)
    assert_ran_after(cluster, defer(cluster, moment, deadline_s=5), moment)


def test_the_command_line_gives_the_time_and_the_window(cluster):
    moment = in_seconds(-7200)
    call = ["start", "node_list", "--not-before", moment.isoformat(), "--start-within", "9000"]
    assert_ran_after(cluster, cluster.cli(*call).stdout.strip(), moment)


@pytest.mark.long
def test_after_an_outage_only_jobs_within_their_window_begin(cluster):
    moment = in_seconds(10)
    missed, patient = defer(cluster, moment, start_within_s=1), defer(cluster, moment)
    cluster.nodes[0].kill9()
    wait_for("the window closes", lambda: time.time() > moment.timestamp() + 1.5)
    cluster.nodes[0].start()
    result = cluster.result(missed)
    assert (result.name, result.revision) == ("TIMEOUT", None)
    assert_ran_after(cluster, patient, moment)


@pytest.mark.long
def test_a_new_master_begins_the_job(make_cluster):
    cluster = make_cluster(3)
    master, moment = cluster.master(), in_seconds(5)
    job = defer(cluster, moment)
    master.kill9()
    assert_ran_after(cluster, job, moment)


def test_the_job_of_a_user_who_is_gone_by_then_is_declined(cluster):
    leaver = cluster.user("leaver", "exaadm")
    leaver.state()
    job = defer(cluster, in_seconds(10), caller=leaver)
    cluster.output("user_delete", username="leaver")
    assert cluster.result(job).name == "DECLINED"


def moments():
    """Ever later ones, because on a slow machine a near one may pass before a test's next step."""
    return map(in_seconds, (3, 12, 48))


def test_the_job_of_a_user_whose_password_has_changed_is_declined(cluster):
    for nth, moment in enumerate(moments()):
        job = defer(cluster, moment, caller=cluster.user(f"robbed{nth}", "exaadm"))
        cluster.output("user_passwd", username=f"robbed{nth}", password="known-to-no-thief")
        if time.time() < moment.timestamp():
            break
    result = cluster.result(job)
    assert result.name == "DECLINED" and "has changed" in result.description


@pytest.mark.long
def test_a_service_job_is_declined_if_its_label_has_got_another_node(make_cluster):
    # These nodes run no commands, so systemctl is never called.
    cluster = make_cluster(3)
    for nth, moment in enumerate(moments()):
        cluster.output("node_label", nid=11, set={"rack": nth})
        params = {"service": "tiebeam-no-such-unit", "nodes": [f"rack={nth}"]}
        job = defer(cluster, moment, "service_stop", params)
        cluster.output("node_label", nid=12, set={"rack": nth})
        if time.time() < moment.timestamp():
            break
    result = cluster.result(job)
    assert result.name == "DECLINED" and "node 12" in result.description
    assert not cluster.client.info(job).get("commands")


@pytest.mark.long
def test_a_user_may_defer_a_thousand_jobs(make_cluster):
    cluster, tomorrow = make_cluster(), in_seconds(86_400)
    with ThreadPoolExecutor(4) as pool:
        jobs = list(pool.map(lambda _: defer(cluster, tomorrow), range(1000)))
    with pytest.raises(tiebeam.InvalidParameter, match="cancel some"):
        defer(cluster, tomorrow)
    defer(cluster, tomorrow, caller=cluster.user("other", "exaadm"))
    cluster.client.cancel(jobs[0])
    defer(cluster, tomorrow)


def test_an_update_that_does_not_get_its_turn_in_the_window_never_begins(fleet, cluster):
    first, second = fleet.machines(2)
    plan = {"plan": fleet.plan(devices=second.name)["plan"]}
    writing = first.gate("write")
    fleet.begin(devices=first.name)
    writing.wait()
    job = defer(cluster, in_seconds(2), "firmware_update", plan, start_within_s=2)
    assert cluster.result(job).name == "TIMEOUT" and not second.posts


def test_an_update_for_tonight_keeps_its_image_and_stops_no_other(fleet, cluster):
    fleet.machine()
    defer(cluster, in_seconds(40_000), "firmware_update", {"plan": fleet.plan()["plan"]})
    assert cluster.exec("firmware_image_delete", image=fleet.image("PSU", "2.0")).name == "DECLINED"
    fleet.update().check()


@pytest.mark.parametrize(
    "kwargs",
    [
        {"not_before": "tonight"},
        {"not_before": "2030-01-01T01:00:00"},
        {"not_before": "2030-01-01T01:00:00Z", "volatile": True},
    ],
)
def test_a_time_that_is_unclear_or_cannot_be_kept_is_refused(cluster, kwargs):
    with pytest.raises(tiebeam.RpcError, match="not_before"):
        cluster.client.call("job_exec", ["node_list", kwargs | {"wait_s": 1}])
