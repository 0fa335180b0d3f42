"""Servers take a change in turn, and the first that fails holds up the others."""

import signal

import pytest
import tiebeam

from lab.answers import wait_for_answer
from lab.cluster import wait_for
from lab.render import Server
from lab.turns import assert_stays
from lab.watchers import Service

long = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    return Service(cluster)


def test_a_bad_value_reaches_one_server_and_its_correction_all(cluster, service, make_fleet):
    fleet = make_fleet(service, 4)
    assert [row["held_up_by"] for row in fleet.rows().values()] == [None] * 4
    service.set("bad")
    failed = fleet.wait_until_held_up()
    assert fleet.rows()[failed.host]["held_up_by"] is None
    table = cluster.cli("template", "servers", "--path", service.path).stdout
    [behind] = [line for line in table.splitlines() if "behind" in line]
    assert behind.split()[2] == "3" and behind.endswith(f": held up by {failed.host}")
    wait_for_answer(cluster.client, fleet.others(failed)[0].host, "held up by", failed.host)
    assert_stays(lambda: fleet.loaded("bad"), {failed.host})
    service.set("two")
    fleet.wait_until_current()
    assert {member.text() for member in fleet.members} == {"two"}
    assert [row["held_up_by"] for row in fleet.rows().values()] == [None] * 4


@pytest.mark.parametrize(
    ("keys", "at_once"),
    [
        pytest.param({}, 2, id="default"),
        pytest.param({"batch": "50%"}, 4, id="half", marks=long),
        pytest.param({"batch": "1%"}, 1, id="less-than-one", marks=long),
        pytest.param({"batch": 3, "judge": "check"}, 3, id="without-verify", marks=long),
        pytest.param({"batch": 20}, 7, id="more-than-all", marks=long),
    ],
)
def test_one_goes_first_and_then_a_batch_at_a_time(service, make_fleet, keys, at_once):
    fleet = make_fleet(service, 8, **keys)
    fleet.hold()
    service.set("two")
    [first] = fleet.wait_for_reloads(1)
    first.let_go()
    fleet.wait_for_reloads(at_once, without=[first])
    fleet.let_go()
    fleet.wait_until_current()
    assert (len(fleet.loaded("two")), fleet.most_at_once()) == (8, at_once)


@pytest.mark.parametrize("keys", [{"batch": "100%"}, {"judge": "check"}], ids=["all", "no-verify"])
def test_without_turns_all_reload_at_once(service, make_fleet, keys):
    fleet = make_fleet(service, 3, **keys)
    fleet.hold()
    service.set("two")
    wait_for("three reloads", lambda: len(fleet.reloading()) == 3)


def test_a_bad_batch_is_named(service, tmp_path):
    server = Server(service, tmp_path)
    service.set("one")
    for bad in [0, -1, 1.5, "0%", "101%", "%", "half", "", True, [1]]:
        server.write_template(batch=bad)
        said = server.render(status=2)
        assert "batch" in said.replace(str(tmp_path), ""), bad
    assert not server.text()


@long
@pytest.mark.parametrize("command", ["check", "reload"])
def test_each_command_can_hold_up_the_others(service, make_fleet, command):
    fleet = make_fleet(service, 3, judge=command, batch=2)
    service.set("bad")
    failed = fleet.wait_until_held_up()
    assert f"`{command}`" in fleet.rows()[failed.host]["error"]
    assert_stays(lambda: ["error" in it.watcher.log() for it in fleet.others(failed)], [False] * 2)


@long
def test_an_undo_ends_the_failure_and_reloads_no_other_server(cluster, service, make_fleet):
    fleet = make_fleet(service, 3)
    change = service.set("bad")
    failed = fleet.wait_until_held_up()
    cluster.output("config_undo", revision=change.revision)
    fleet.wait_until_current()
    assert {host for _, host, _ in fleet.events()} == {failed.host}


@long
def test_a_second_bad_value_does_not_reach_those_that_the_first_held_up(service, make_fleet):
    fleet = make_fleet(service, 6)
    service.set("bad")
    failed = fleet.wait_until_held_up()
    service.set("bad too")
    wait_for("the failed server tries it", lambda: fleet.loaded("bad too"))
    assert_stays(lambda: fleet.loaded("bad too"), {failed.host}, seconds=4)


@long
def test_a_deletion_reaches_one_of_the_servers_that_also_read_own_paths(service, make_fleet):
    admin, flag = service.cluster.client, f"{service.path}/flag"
    reads, text = [flag, f"{service.path}/hosts/{{node}}"], "{{ VALUE.flag | default('bad') }}"
    fleet = make_fleet(service, 0, first={"flag": "on"}, reads=reads, text=text)
    for _ in range(8):
        member = fleet.add()
        admin.config_set(f"{service.path}/hosts/{member.host}", 1)
        member.start().wait_for_log("changed:")
    fleet.wait_until_current()
    admin.config_delete(flag)
    failed = fleet.wait_until_held_up()
    assert_stays(lambda: fleet.loaded("bad"), {failed.host})


def test_a_team_lets_only_its_own_servers_go_on(cluster, service, make_fleet):
    team = Service(cluster, may=["config_get", "config_set"])
    own, foreign = make_fleet(team, 3), make_fleet(service, 2)
    failed, stranger = own.fail_on_the_first("two"), foreign.fail_on_the_first("two")
    with team.client() as holder, service.client() as reader:
        for client, params in [(holder, {}), (holder, {"retry": False}), (reader, {"retry": True})]:
            with pytest.raises(tiebeam.Forbidden):
                client.exec("template_release", params)
        holder.exec("template_release", {"retry": True})
    own.wait_for("current", *own.others(failed))
    own.wait_for("failing", failed)
    assert_stays(lambda: foreign.loaded("two"), {stranger.host})
    cluster.cli("template", "release", "--retry")
    foreign.wait_for("current", *foreign.others(stranger))


@long
def test_after_a_retry_the_next_server_that_fails_counts(cluster, service, make_fleet):
    fleet = make_fleet(service, 5)
    service.set("bad")
    fleet.wait_until_held_up()
    cluster.cli("template", "release", "--retry")
    wait_for("another server", lambda: len(fleet.loaded("bad")) > 1)
    assert_stays(lambda: len(fleet.loaded("bad")), 2, seconds=4)


@long
def test_the_others_go_on_if_the_second_try_passes(service, make_fleet):
    fleet = make_fleet(service, 3, batch=1)
    fleet.fail_on_the_first("two").refuse()
    fleet.wait_until_current()
    assert fleet.most_at_once() == 1


@long
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_restart_of_the_failed_watcher_frees_nobody(service, make_fleet, how):
    fleet = make_fleet(service, 3)
    service.set("bad")
    failed = fleet.wait_until_held_up()
    for _ in range(2):
        failed.shut_down(how)
        failed.start().wait_for_log("error:")
        assert fleet.wait_until_held_up() is failed
    assert_stays(lambda: fleet.loaded("bad"), {failed.host})


def test_who_needs_no_turn(service, make_fleet):
    fleet = make_fleet(service, 7)
    failed = fleet.fail_on_the_first("two")
    waiting, lost, equal, forced, unloaded, once = fleet.others(failed)
    for member in (waiting, lost, forced, unloaded, once):
        member.shut_down()
    lost.file.unlink()
    new = fleet.add()
    for member in (waiting, lost, new):
        member.start()
    forced.start("--force")
    unloaded.render("--no-reload")
    once.render()
    equal.configure(text="one")
    equal.watcher.process.send_signal(signal.SIGHUP)
    fleet.wait_for("current", lost, new, forced, equal)
    assert unloaded.text() == "two"
    assert fleet.loaded("two") == {it.host for it in (failed, lost, new, forced, once)}
    assert_stays(waiting.text, "one")
