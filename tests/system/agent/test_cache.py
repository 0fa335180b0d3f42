"""What the local agent answers while nodes fail."""

import contextlib
import stat

import pytest

from agent.local import turn_off, turn_on
from lab.cluster import wait_for
from lab.small_disks import mount
from lab.watchers import wait_for_watchers


def test_an_outage_gets_the_last_answer_and_a_watch_sleeps_through_it(cluster, agent):
    agent.start()
    agent.put("locks/report", "web1")
    known = {it: agent.get(it) for it in ("shop/port", "shop/none", "shop/?keys", "locks/report")}
    assert known["shop/port"].headers["X-Consul-KnownLeader"] == "true"
    assert {stat.S_IMODE(it.stat().st_mode) for it in agent.cache.iterdir()} == {0o600}
    turn_off(cluster)
    agent.start()

    for target in ("shop/port", "shop/none", "shop/?keys"):
        answer = agent.get(f"{target}{'&' if '?' in target else '?'}stale")
        before = known[target]
        assert (answer.status, answer.text, answer.index) == (
            before.status,
            before.text,
            before.index,
        )
        assert answer.headers["X-Consul-KnownLeader"] == "false"
        assert int(answer.headers["X-Consul-LastContact"]) >= 3000
    for target in ("shop/port?consistent", "shop/port?raw", "locks/report"):
        assert agent.get(target).status == 500
    assert agent.call("PUT", "shop/port", "1").status == 500

    index = known["shop/port"].index
    assert agent.get(f"shop/port?index={index}&wait=1s").index == index
    assert agent.get(f"shop/port?index={index + 1}").status == 500
    watch = agent.send("GET", f"shop/port?index={index}")
    turn_on(cluster)
    wait_for_watchers(cluster, 1)
    cluster.client.config_set("app/shop/port", 9443)
    assert watch.answer().pairs() == [("shop/port", "9443")]


def test_a_refusal_deletes_its_entry_and_a_new_token_is_picked_up(cluster, agent):
    assert agent.start().get("shop/port").status == 200
    cluster.output("token_revoke", username=agent.service.name, name="web")
    token = cluster.output("token_create", username=agent.service.name, name="new")["token"]
    agent.token_file.write_text(token)
    assert agent.get("shop/port").status == 200
    cluster.output("permit_revoke", permit=agent.service.permit)
    assert agent.get("shop/port").status == 403 and list(agent.cache.iterdir()) == []
    turn_off(cluster)
    assert agent.get("shop/port").status == 500


def test_a_full_disk_costs_the_cache_and_no_answer(cluster, agent):
    with contextlib.ExitStack() as stack:
        mount(stack, agent.cache, 1)
        agent.cache.chmod(0o700)
        stack.enter_context(agent.start())
        assert agent.get("shop/port?raw").text == "8443"
        with contextlib.suppress(OSError):
            (agent.cache / "filler").write_bytes(bytes(2 << 20))
        cluster.client.config_set("app/shop/port", 9443)
        assert agent.get("shop/port?raw").text == "9443"
        assert "cannot write the cache" in agent.log.read_text()
        turn_off(cluster)
        assert agent.get("shop/port?raw").text == "9443"
        assert agent.start().get("shop/port?raw").status == 500


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_frozen_node_costs_no_fresh_answer(cluster, agent):
    agent.start().get("shop/port?raw")
    for number, node in enumerate(cluster.nodes):
        node.pause()
        cluster.master()
        cluster.client.config_set("app/shop/port", number)
        wait_for(
            "a fresh answer", lambda number=number: agent.get("shop/port?raw").text == str(number)
        )
        node.resume()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_watch_of_five_minutes_ends_with_an_ordinary_answer(agent):
    index = agent.start().get("shop/port").index
    watch = agent.send("GET", f"shop/port?index={index}&wait=5m")
    watch.http.sock.settimeout(400)
    answer = watch.answer()
    assert (answer.index, answer.headers["X-Consul-KnownLeader"]) == (index, "true")
    assert "warning" not in agent.log.read_text()


def test_a_revoked_login_empties_the_cache(cluster, agent):
    assert agent.start().get("shop/port").status == 200
    cluster.output("token_revoke", username=agent.service.name, name="web")
    agent.start()
    wait_for("an empty cache", lambda: not list(agent.cache.iterdir()))
