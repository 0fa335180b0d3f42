"""Parts below their whole: in records, in events, and on the command line."""

import pytest

from lab.cluster import wait_for
from lab.follower import following


@pytest.fixture
def jobs(fleet):
    """The ids of an update, of its machine, and of an image whose writing stands at 40 %."""
    fleet.machine().gate("write")
    whole = fleet.begin()
    wait_for("the progress", lambda: "40 %" in str(fleet.client.info(whole).get("parts")))
    [machine] = fleet.client.info(whole)["parts"]
    [flash] = machine["parts"]
    return whole, machine["job"], flash["job"]


def finish(fleet, whole):
    fleet.bmcs[0].open_gates()
    fleet.cluster.result(whole).check()


def test_a_whole_lists_its_live_parts_and_each_part_names_its_whole(fleet, jobs):
    whole, machine, flash = jobs
    [part] = fleet.client.info(whole)["parts"]
    assert (part["name"], part["parts"][0]["name"]) == ("firmware_full_update", "firmware_flash")
    assert fleet.bmcs[0].name in part["key"] and "PSU" in part["parts"][0]["key"]

    def assert_linked():
        assert [fleet.client.info(job).get("whole") for job in jobs] == [None, whole, machine]
        listed = [record["job"] for record in fleet.history(whole=whole)]
        assert machine in listed and flash not in listed and whole not in listed

    assert_linked()
    finish(fleet, whole)
    assert_linked()
    assert not fleet.client.info(whole).get("parts")


def test_events_of_parts_come_only_if_they_are_asked_for(fleet, jobs):
    whole, machine, flash = jobs
    filters = [{"jobs": [whole]}, {"jobs": [whole], "parts": True}]
    plain, deep = (fleet.client.call("subscribe", [wanted]) for wanted in filters)
    stranger = fleet.cluster.exec("node_list").job_id
    finish(fleet, whole)

    def wholes(subscription):
        seen = set()
        while events := fleet.client.call("events", [subscription, 1]):
            seen |= {(event["job"], event.get("whole")) for event in events}
        return seen

    assert wholes(plain) == {(whole, None)}
    seen = wholes(deep)
    assert {(whole, None), (machine, whole), (flash, machine)} <= seen
    assert [job for job, above in seen if not above] == [whole] and stranger not in dict(seen)


@pytest.mark.parametrize("terminal", [True, False])
def test_follow_and_show_list_parts_on_a_terminal_or_on_request(fleet, cluster, jobs, terminal):
    whole, machine, flash = jobs
    arguments = [whole] if terminal else [whole, "--parts"]

    def shown():
        with following(cluster, "show", *arguments, terminal=terminal) as show:
            return show.until()

    assert flash in shown().partition(machine)[2]
    with following(cluster, "follow", *arguments, terminal=terminal) as follow:
        assert fleet.bmcs[0].name in follow.until("40 %")
        finish(fleet, whole)
        assert flash in follow.until() and follow.process.wait() == 0
    assert "firmware_full_update" in shown()
