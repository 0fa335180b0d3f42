"""A server that fails reverts a waiting change, and fails its `--wait`."""

import signal

import pytest

from lab.answers import assert_names
from lab.cluster import PATIENCE, program, wait_for
from lab.records import wait_for_record
from lab.render import Renderer, mark_secret
from lab.servers import listing, report, wait_for_state
from lab.turns import assert_stays
from lab.watchers import Service

long = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    return Service(cluster, reveal=True)


def try_out(service, value, below=""):
    """Returns the id of a change that waits for its confirmation."""
    return service.cluster.client.config_set(
        service.path + below, value, confirm_within_s=3600
    ).job_id


def waits(cluster, job):
    return job in [change["job"] for change in cluster.output("cluster_info")["unconfirmed"]]


def wait_for_revert(cluster, job):
    wait_for(f"the revert of {job}", lambda: not waits(cluster, job))


def assert_not_reverted(cluster, make_fleet, job):
    """The master has seen the failure by the time that it acts on a later one."""
    later = Service(cluster)
    make_fleet(later, 1)
    wait_for_revert(cluster, try_out(later, "bad"))
    assert waits(cluster, job)
    cluster.cli("confirm", job)


def set_and_wait(service, value, *flags, status):
    ended = service.cluster.cli("config", "set", service.path, value, "--wait", *flags, check=False)
    assert ended.returncode == status, ended.stdout + ended.stderr
    return ended.stderr


def begin_to_set_and_wait(service, value, folder):
    argv = [program("tiebeam"), "config", "set", service.path, value, "--wait"]
    return Renderer(argv, service.cluster.cli_environment(), folder / "waiting")


@pytest.mark.parametrize("judge", ["verify", "check"], ids=["with-turns", "without"])
def test_a_failure_reverts_the_change_and_says_why(cluster, service, make_fleet, judge):
    fleet = make_fleet(service, 1, judge=judge)
    job = try_out(service, "bad")
    wait_for_revert(cluster, job)
    assert cluster.client.config_get(service.path) == "one"
    fleet.wait_until_current()

    def reasons():
        jobs = [entry["job"] for entry in cluster.client.history(name="config_revert")]
        records = [cluster.client.info(wait_for_record(cluster, each)) for each in jobs]
        return [it["reason"] for it in records if it["parameters"]["job_id"] == job]

    [reason] = wait_for("its record", reasons)
    assert reason.startswith(f"web001 has failed with job {job}: `{judge}` ended"), reason
    service.set("two")
    assert_names(cluster.cli("revert", job).stderr, "warning", "reverted")
    assert cluster.client.config_get(service.path) == "two"
    assert cluster.cli("confirm", job, check=False).returncode == 1


def test_a_confirmed_change_cannot_be_reverted(cluster, service):
    job = try_out(service, "two")
    cluster.cli("confirm", job)
    assert cluster.cli("revert", job, check=False).returncode == 1


def test_a_change_with_a_path_that_the_server_may_not_read_stays(cluster, service, make_fleet):
    fleet = make_fleet(service, 2)
    both = {"path": service.parent, "value": {"web": "bad", "billing": 1}}
    job = cluster.client.exec("config_merge", both, confirm_within_s=3600).job_id
    fleet.wait_until_held_up()
    assert_not_reverted(cluster, make_fleet, job)


def test_a_replaced_secret_does_not_come_back(cluster, service, make_fleet):
    mark_secret(cluster, service.path)
    fleet = make_fleet(service, 2)
    job = try_out(service, "bad")
    fleet.wait_until_held_up()
    assert_not_reverted(cluster, make_fleet, job)


@long
def test_only_the_later_change_is_to_blame(cluster, service, make_fleet):
    fleet = make_fleet(service, 2, first={"a": "one", "b": "one"})
    good = try_out(service, "two", "/a")
    fleet.wait_until_current()
    wait_for_revert(cluster, try_out(service, "bad", "/b"))
    fleet.wait_until_current()
    cluster.client.config_set(f"{service.path}/b", "bad again")
    fleet.wait_until_held_up()
    assert_not_reverted(cluster, make_fleet, good)


@long
@pytest.mark.parametrize("fault", ["failing", "edited"])
def test_a_server_with_an_earlier_fault_reverts_nothing(cluster, service, make_fleet, fault):
    fleet = make_fleet(service, 1)
    [member] = fleet.members
    if fault == "edited":
        member.file.write_text("by hand")
    else:
        member.refuse("two", "three")
        service.set("two")
        fleet.wait_for("failing", member)
    job = try_out(service, "three")
    fleet.wait_for("failing", member)
    assert_not_reverted(cluster, make_fleet, job)


@long
def test_a_stopped_server_does_not_revert_its_bad_value_once_that_is_set_again(service, make_fleet):
    fleet = make_fleet(service, 1)
    [stopped] = fleet.members
    stopped.refuse("two")
    service.set("two")
    fleet.wait_for("failing", stopped)
    stopped.shut_down()
    service.set("one")
    for _ in range(2):
        fleet.add().start()
    fleet.wait_for("current", *fleet.others(stopped))
    words = ["config", "set", service.path, "two", "--confirm-within", "10m", "--wait"]
    # The stopped server is awaited until it counts as gone, after 90 s.
    service.cluster.cli(*words, limit=90 + PATIENCE)
    assert service.cluster.client.config_get(service.path) == "two"
    assert {member.text() for member in fleet.others(stopped)} == {"two"}


def test_a_wait_fails_with_a_server_that_takes_no_turns(cluster, service, make_fleet):
    make_fleet(service, 1, judge="check")
    said = set_and_wait(service, "bad", status=1)
    assert "web001 has failed with this change: `check` ended with exit status 1" in said
    assert "reverted" not in said and "never loaded" not in said
    assert cluster.client.config_get(service.path) == "bad"


def test_a_wait_names_no_server_to_those_who_may_not_list_them(cluster, make_fleet):
    def failure(*more):
        team = Service(cluster, may=["config_get", "config_set", *more])
        make_fleet(team, 1)
        with team.client() as client:
            job = client.config_set(team.path, "bad").job_id
            ended = client.exec("template_wait", {"job_id": job}, check=False)
        assert ended.name == "FAILED"
        return f"{ended.description} {ended.output} {ended.warnings}"

    assert "web001 has failed with this change: `verify`" in failure("template_servers")
    said = failure()
    assert "a server has failed with this change" in said
    assert "web001" not in said and "verify" not in said


def test_a_path_that_no_server_reads_does_not_wait_after_a_start(make_cluster):
    cluster = make_cluster()
    with Service(cluster) as service:
        service.set("one")
        report(service, "behind", tried=None)
        cluster.cli("config", "set", f"{service.path}2", "2", "--wait")
    assert listing(cluster, coverage=True).output["unknown_for_s"]


@long
def test_a_wait_ends_with_the_last_living_server(cluster, service, make_fleet, tmp_path):
    fleet = make_fleet(service, 4)
    gone, slow, *others = fleet.members
    gone.shut_down(signal.SIGTERM)
    wait_for("calm", lambda: not listing(cluster, coverage=True).output["unknown_for_s"], pause=1)
    slow.watcher.process.send_signal(signal.SIGSTOP)
    with begin_to_set_and_wait(service, "two", tmp_path) as waiting:
        wait_for("the others", lambda: len(fleet.loaded("two")) == len(others))
        assert_stays(waiting.process.poll, None, seconds=3)
        slow.watcher.process.send_signal(signal.SIGCONT)
        assert waiting.process.wait(PATIENCE) == 0
    assert slow.text() == "two"


@long
def test_a_wait_expects_more_servers_after_a_start(make_cluster, make_fleet):
    cluster = make_cluster()
    service = Service(cluster)
    make_fleet(service, 1)
    set_and_wait(service, "two", status=0)
    assert not listing(cluster, coverage=True).output["unknown_for_s"]


@long
def test_a_wait_expects_the_servers_of_a_restarted_node(make_cluster, make_fleet, tmp_path):
    cluster = make_cluster()
    service = Service(cluster)
    watchers = [member.watcher.process for member in make_fleet(service, 2).members]
    for watcher in watchers:
        watcher.send_signal(signal.SIGSTOP)
    cluster.master().restart()
    with begin_to_set_and_wait(service, "bad", tmp_path) as waiting:
        wait_for("the change", lambda: cluster.client.config_get(service.path) == "bad")
        assert_stays(waiting.process.poll, None)
        for watcher in watchers:
            watcher.send_signal(signal.SIGCONT)
        assert waiting.process.wait(PATIENCE) == 1
        assert "has failed with this change" in waiting.log()


@long
def test_a_wait_names_an_earlier_failure_after_the_other_servers(service, make_fleet, tmp_path):
    fleet = make_fleet(service, 3)
    *sound, edited = fleet.members
    edited.file.write_text("by hand")
    service.set("two")
    fleet.wait_for("current", *sound)
    fleet.wait_for("failing", edited)
    # A report gives the age of a failure in whole seconds.
    assert_stays(edited.text, "by hand", seconds=2)
    fleet.hold()
    with begin_to_set_and_wait(service, "three", tmp_path) as waiting:
        fleet.wait_for_reloads(1)
        assert waiting.process.poll() is None
        fleet.let_go()
        assert waiting.process.wait(PATIENCE) == 1
        assert [member.text() for member in sound] == ["three"] * 2
        assert f"{edited.host} lacks this change, and was failing before it" in waiting.log()


def test_a_new_parent_awaits_no_reader_of_an_absent_sibling(cluster, service):
    with service:
        report(service, "web001", tried=None)
        wait_for_state(service, "behind")
        cluster.cli("config", "set", f"{service.parent}/billing", "1", "--wait")
