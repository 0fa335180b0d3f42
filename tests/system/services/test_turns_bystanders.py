"""Servers that hold nobody up, and those that a failure elsewhere must not hold up."""

import signal

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.render import Server
from lab.servers import problems, states
from lab.turns import assert_stays
from lab.watchers import Service

pytestmark = pytest.mark.long
# The silence after which a real watcher is gone.
SILENT_S = 90


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    return Service(cluster)


def assert_stops_nobody(fleet, member, value):
    with fleet.only(member):
        fleet.service.set(value)
        fleet.wait_for("failing", member)
    fleet.wait_for("current", *fleet.others(member))
    assert {other.text() for other in fleet.others(member)} == {value}


def test_a_failed_server_that_is_gone(service, make_fleet):
    fleet = make_fleet(service, 3)
    broken = fleet.fail_on_the_first("two")
    broken.shut_down()
    service.set("three")
    fleet.wait_for("current", *fleet.others(broken))


def test_a_failed_server_that_a_retry_has_passed_over(cluster, service, make_fleet):
    fleet = make_fleet(service, 3)
    broken = fleet.fail_on_the_first("two")
    broken.refuse("two", "three")
    cluster.output("template_release", retry=True)
    fleet.wait_for("current", *fleet.others(broken))
    assert_stops_nobody(fleet, broken, "three")


def test_a_server_whose_file_was_edited(service, make_fleet):
    fleet = make_fleet(service, 3)
    edited = fleet.members[0]
    edited.file.write_text("by hand")
    assert_stops_nobody(fleet, edited, "two")
    assert edited.text() == "by hand"


def test_a_new_server_that_fails_its_first_installation(service, make_fleet):
    fleet = make_fleet(service, 3)
    fleet.hold()
    service.set("two")
    fleet.wait_for_reloads(1)
    new = fleet.add()
    new.refuse("two")
    new.start()
    fleet.wait_for("failing", new)
    fleet.let_go()
    fleet.wait_for("current", *fleet.others(new))


def test_a_server_that_was_off_during_an_earlier_change(service, make_fleet):
    fleet = make_fleet(service, 3)
    late = fleet.members[0]
    late.shut_down()
    service.set("two")
    fleet.wait_for("current", *fleet.others(late))
    late.refuse("three")
    with fleet.only(late):
        service.set("three")
        late.start()
        fleet.wait_for("failing", late)
    fleet.wait_for("current", *fleet.others(late))


def test_servers_that_are_scaled_in_give_their_turns_back(service, make_fleet):
    """Two silent ones would hold up the rest."""
    fleet = make_fleet(service, 4, batch=1)
    fleet.hold()
    service.set("two")
    gone = []
    for _ in range(2):
        gone += fleet.wait_for_reloads(1)
        gone[-1].shut_down()
        fleet.wait_for("gone", *gone)
    fleet.let_go()
    fleet.wait_for("current", *fleet.others(*gone))


def test_a_second_template_on_the_same_servers(cluster, service, make_fleet):
    fleet = make_fleet(service, 3)
    seconds = [Server(service, member.folder / "second") for member in fleet.members]
    for member, second in zip(fleet.members, seconds, strict=True):
        second.argv[-1] = member.state
        second.write_template(name="second", verify=["true"])
        watcher = fleet.stack.enter_context(second.watch("--var", f"name={member.host}"))
        watcher.wait_for_log("changed:")
    service.set("bad")
    failed = fleet.wait_until_held_up()
    wanted = {member.host: "current" for member in fleet.members}
    wait_for("the second", lambda: states(cluster, path=service.path, name="second") == wanted)
    assert {second.text() for second in seconds} == {"bad"}
    assert fleet.loaded("bad") == {failed.host}


def test_another_user_with_the_same_template_and_values(cluster, service, make_fleet):
    other = Service(cluster, paths=[service.path])
    other.path = service.path
    strict, lax = make_fleet(service, 2), make_fleet(other, 2, verify=["true"])
    lax.hold()
    service.set("bad")
    strict.wait_until_held_up()
    lax.let_go()
    lax.wait_until_current()


def test_a_value_that_kills_servers_which_restart_reaches_two(service, make_fleet):
    fleet = make_fleet(service, 6)
    fleet.hold()
    service.set("fatal")
    for _ in range(8):
        for member in wait_for("a reload", fleet.reloading):
            member.shut_down(signal.SIGKILL)
            member.start()
    assert len(fleet.loaded("fatal")) <= 2
    fleet.let_go()
    service.set("two")
    fleet.wait_until_current()


def test_a_slow_server_keeps_its_turn_and_a_dead_one_loses_it(cluster, make_fleet):
    """One test has these and the problem, because each takes over a minute."""
    slow, dying, stuck = (
        make_fleet(Service(cluster), 3, name=name, batch=1) for name in ("slow", "dying", "stuck")
    )
    for fleet in (slow, dying):
        fleet.hold()
        fleet.service.set("two")
    [patient], [dead] = slow.wait_for_reloads(1), dying.wait_for_reloads(1)
    dead.shut_down(signal.SIGKILL)
    dying.let_go()
    stuck.service.set("bad")
    failed = stuck.wait_until_held_up()
    assert not problems(cluster, "stuck")
    assert_stays(lambda: dying.loaded("two"), {dead.host}, seconds=20)

    def held_up():
        return [problem for problem in problems(cluster, "held up") if "stuck" in problem]

    wait_for("the problem", held_up, 60 + PATIENCE, pause=1)
    assert stuck.loaded("bad") == {failed.host}
    stuck.service.set("two")
    wait_for("its end", lambda: not held_up(), pause=1)

    wait_for("the others", lambda: len(dying.loaded("two")) == 3, SILENT_S + PATIENCE, pause=1)
    assert_stays(lambda: slow.loaded("two"), {patient.host}, seconds=5)
    assert {(row["state"], row["held_up_by"]) for row in slow.rows().values()} == {("behind", None)}
    assert not problems(cluster, "slow")
    slow.let_go()
    slow.wait_until_current()
