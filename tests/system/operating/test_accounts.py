"""What belongs to an account ends with it, and what expires does so on a stopped node too."""

import contextlib
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, Cluster, Node, own_address
from lab.records import wait_for_record

PAYROLL = "only-for-administrators"
OWN_RIGHTS = {"job": "config_get"}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def add_device(cluster, name):
    cluster.output("device_set", devices=name, address=own_address())


def may_look(cluster, user):
    return cluster.output("right_check", job="device_list", username=user)["allowed"]


def name_of_token(node, token):
    options = {"ca": node.data / "keys/ca.crt", "timeout": PATIENCE}
    with contextlib.closing(tiebeam.Client(node.url, token=token, **options)) as client:
        return client.state().user


def assert_ended(node, token):
    with pytest.raises((tiebeam.LoginFailed, tiebeam.LoginRequired)):
        name_of_token(node, token)


def new_token(cluster):
    return cluster.client.call("user_login", ["admin", PASSWORD])["token"]


@pytest.fixture(scope="module")
def kim(cluster):
    """`client` is a plain user. The jobs are those of a deleted administrator of that name."""
    cursor = cluster.client.call("events", [{"jobs": "all"}, 0])[-1]["cursor"]
    for device in ("lent", "held"):
        add_device(cluster, device)
    old = cluster.user("kim", "exaadm")
    cluster.output("permit_issue", to="kim", may=["device_status"], devices="lent")
    change = old.config_set("app/payroll", PAYROLL).job_id
    read = old.exec("config_get", {"path": "app/payroll"}).job_id
    old.exec("right_check", OWN_RIGHTS, request_id="nightly-1")
    old.exec("device_hold", {"devices": "held", "why": "on the bench"})
    tomorrow = (datetime.now(UTC) + timedelta(days=1)).isoformat()
    waiting = old.start("config_set", {"path": "app/payroll", "value": 0}, not_before=tomorrow)
    cluster.output("user_delete", username="kim")
    client = cluster.user("kim", "exausers")
    own = client.exec("right_check", OWN_RIGHTS).job_id
    wait_for_record(cluster, own)
    jobs = [change, read, waiting]
    return SimpleNamespace(client=client, jobs=jobs, waiting=waiting, own=own, cursor=cursor)


@pytest.mark.parametrize("method", ["job_result", "job_info", "job_file", "job_cancel"])
def test_a_new_account_does_not_know_the_jobs_of_its_namesake(cluster, kim, method):
    for job in kim.jobs:
        with pytest.raises(tiebeam.UnknownJobId):
            kim.client.call(method, [job])
        assert cluster.client.info(job)["user"] == "kim"
    assert cluster.client.info(kim.waiting).get("outcome") != "cancelled"
    kim.client.call(method, [kim.own])


@pytest.mark.parametrize(
    "wanted", [{}, {"user": "kim"}, {"name": "config_set"}, {"stage": "submitted"}]
)
def test_the_history_of_a_new_account_begins_with_it(cluster, kim, wanted):
    def listed(client):
        return {record.get("job") for record in client.history(**wanted)}

    assert listed(cluster.client) & set(kim.jobs)
    assert not listed(kim.client) & set(kim.jobs)


@pytest.mark.parametrize("jobs", ["mine", "all"])
def test_a_new_account_gets_no_events_of_its_namesake(kim, jobs):
    events = kim.client.call("events", [{"jobs": jobs, "since": kim.cursor}, 0])
    about = {event.get("job") for event in events}
    assert kim.own in about
    assert not about & set(kim.jobs)


def test_what_happened_tells_a_new_account_nothing_of_its_namesake(kim):
    for params in ({}, {"about": "kim"}, {"about": "app/payroll"}, {"about": "device:held"}):
        told = kim.client.exec("what_happened", params).output
        assert not [row for row in told["rows"] if "job" in row], told
        assert not any(word in str(told) for word in (PAYROLL, "config_set", "bench"))
    for job in kim.jobs:
        with pytest.raises(tiebeam.Failed, match="there is no job"):
            kim.client.exec("what_happened", {"about": job})


def test_a_request_id_of_a_namesake_gives_no_result(kim):
    with pytest.raises(tiebeam.InvalidParameter, match="deleted user"):
        kim.client.exec("right_check", OWN_RIGHTS, request_id="nightly-1")


def test_a_new_account_has_no_permit_of_its_namesake(cluster, kim):
    assert not may_look(cluster, "kim")
    assert cluster.output("permit_list") == []


def test_a_new_account_does_not_pass_the_hold_of_its_namesake(cluster):
    add_device(cluster, "bench")
    hold = {"devices": "bench", "why": "a new fan"}
    old = cluster.user("lee", "exaadm")
    old.exec("device_hold", hold)
    old.exec("device_hold", hold | {"why": "two new fans"})
    cluster.output("user_delete", username="lee")
    new = cluster.user("lee", "exaadm")
    with pytest.raises(tiebeam.Declined, match=r"lee \(deleted\)"):
        new.exec("device_hold", hold)
    new.exec("device_release", {"devices": "bench"})
    new.exec("device_hold", hold)
    new.exec("device_hold", hold)


def test_a_secret_that_is_set_to_its_present_value_makes_no_revision(cluster):
    schema = {"properties": {"password": {"secret": True}}}
    cluster.output("config_schema_set", path="app/db", schema=schema)
    calls = [
        ("config_set", lambda word: {"path": "app/db/password", "value": word}),
        ("config_set", lambda word: {"path": "app/db", "value": {"password": word, "port": 1}}),
    ]

    def revision_after(job, params):
        cluster.output(job, params)
        return cluster.output("config_log", limit=1)[0]["revision"]

    for job, params in calls:
        first = revision_after(job, params("first-secret"))
        assert "first-secret" not in str(cluster.client.config_get())
        assert revision_after(job, params("first-secret")) == first, params("")
        assert revision_after(job, params("second-secret")) == first + 1


@pytest.fixture(scope="module")
def after_four_days(make_module_cluster, days_ahead):
    """A cluster that was off for four days, and what it had issued before."""
    cluster = make_module_cluster()
    (node,) = cluster.nodes
    add_device(cluster, "lent")
    for name, ttl_s in (("guest", 3600), ("lodger", 30 * 86400)):
        cluster.user(name, "exausers")
        cluster.output("permit_issue", to=name, may=["device_status"], devices="lent", ttl_s=ttl_s)
        assert may_look(cluster, name)
    invited = cluster.output("user_create", username="ida", userid=3001, group="exausers")
    issued = SimpleNamespace(
        cluster=cluster,
        token=new_token(cluster),
        one_time_secret=invited["one_time_secret"],
        hour_to_join=cluster.output("node_token", role="learner")["token"],
        week_to_join=cluster.output("node_token", role="learner", ttl_s=7 * 86400)["token"],
    )
    assert name_of_token(node, issued.token) == "admin"
    node.environment |= days_ahead(4)
    node.restart()
    cluster.client = cluster.connect()
    return issued


def test_a_token_ends_while_the_node_is_off(after_four_days):
    cluster = after_four_days.cluster
    assert_ended(cluster.nodes[0], after_four_days.token)
    assert name_of_token(cluster.nodes[0], new_token(cluster)) == "admin"


def test_a_permit_ends_while_the_node_is_off(after_four_days):
    cluster = after_four_days.cluster
    assert (may_look(cluster, "guest"), may_look(cluster, "lodger")) == (False, True)
    with pytest.raises(tiebeam.Forbidden):
        cluster.connect("guest").exec("device_list")


def test_a_one_time_secret_ends_while_the_node_is_off(after_four_days):
    cluster = after_four_days.cluster
    with pytest.raises(tiebeam.LoginFailed):
        cluster.client.user_init("ida", after_four_days.one_time_secret, PASSWORD)
    fresh = cluster.output("user_create", username="jo", userid=3002, group="exausers")
    cluster.client.user_init("jo", fresh["one_time_secret"], PASSWORD)


def test_a_join_token_ends_while_the_node_is_off(after_four_days, tiebeamd, days_ahead):
    cluster = after_four_days.cluster

    def join(node_id, token):
        arguments = ["join", "--master", cluster.nodes[0].address, "--token", "-"]
        node = Node(cluster.folder, node_id)
        return tiebeamd(*arguments, node=node, environment=days_ahead(4), stdin=token, check=False)

    refused = join(12, after_four_days.hour_to_join)
    assert refused.returncode != 0 and "token" in refused.stderr
    joined = join(13, after_four_days.week_to_join)
    assert joined.returncode == 0, joined.stderr


def test_a_restore_ends_tokens_and_keeps_passwords(tmp_path_factory, tiebeamd):
    folder = tmp_path_factory.mktemp("c")
    backup = folder / "backup.tar"
    with Cluster(folder) as cluster:
        (old,) = cluster.nodes
        token = new_token(cluster)
        # With the keys, the token's signature stays good.
        passphrase = ["--passphrase-file", cluster.password_file]
        tiebeamd("backup", "--data", old.data, "--to", backup, *passphrase)
        assert name_of_token(old, token) == "admin"
        assert old.stop() == 0
        cluster.nodes = [new := Node(folder, 12)]
        new.create("restore", "--from", backup, *passphrase)
        new.start()
        assert_ended(new, token)
        cluster.client = cluster.connect()
        assert name_of_token(new, new_token(cluster)) == "admin"
