"""Each all-clear names its period, and is given only for a time that the records cover."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from forensics.commands import offline, save_bundle, save_checkpoint, verify
from lab.answers import ask, assert_names, missing, times_in, wait_for_answer
from lab.records import wait_for_record


def now(**later):
    return (datetime.now(UTC) + timedelta(**later)).isoformat()


def told(client, about, **period):
    return "\n".join(ask(client, about, **period)["answers"])


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.mark.parametrize(
    ("about", "claim"),
    [(None, "Nothing happened|No job"), ("n11", "no outage"), ("admin", "0 failed logins")],
)
def test_an_all_clear_names_its_period(cluster, about, claim):
    assert "in the last hour" in told(cluster.client, about)
    since, until = now(), now()
    for period in ({"since": since}, {"since": since, "until": until}):
        lines = told(cluster.client, about, **period).splitlines()
        (line,) = (line for line in lines if not missing(line, claim))
        assert times_in(line) == [datetime.fromisoformat(one) for one in period.values()], line


@pytest.mark.parametrize("about", [None, "n11"])
def test_no_all_clear_covers_the_future(cluster, about):
    said = told(cluster.client, about, since=now(), until=now(days=1))
    assert max(times_in(said)) <= datetime.now(UTC), said


def test_the_all_clear_of_a_bundle_ends_with_the_bundle(cluster, tmp_path):
    path, since = tmp_path / "case.jsonl", now(hours=-1)
    save_bundle(cluster, path)
    end = datetime.now(UTC)
    for flags in ([], ["--since", since], ["--since", since, "--until", now(seconds=1)]):
        ended = offline(path, "what-happened", "n11", "--from", path, "-j", *flags)
        first = json.loads(ended.stdout)["answers"][0]
        times = times_in(first)
        assert "bundle" in first or (len(times) > 1 and max(times) <= end), first


@pytest.fixture(scope="module")
def power_cut(make_module_cluster):
    """A client, and a period in which no node ran. Only the next start has recorded that."""
    cluster = make_module_cluster()
    cluster.nodes[0].kill9()
    period = {"since": now(), "until": now()}
    cluster.nodes[0].start()
    wait_for_answer(cluster.client, "n11", "killed")
    return cluster.client, period


def test_a_node_names_its_last_outage_before_the_period(power_cut):
    client, _ = power_cut
    assert_names(told(client, "n11", since=now()), "no outage since", "Before that", "killed")


@pytest.mark.parametrize("about", [None, "n11"])
def test_a_period_within_a_power_cut_names_it(power_cut, about):
    client, period = power_cut
    assert_names(said := told(client, about, **period), "killed")
    assert "no outage" not in said


@pytest.mark.long
def test_a_quiet_period_names_a_node_that_is_still_away(make_cluster, tmp_path):
    cluster = make_cluster()
    node = cluster.add_learner()
    node.kill9()
    wait_for_answer(cluster.client, node.name, "silent since")
    assert_names(told(cluster.client, None, since=now()), node.name)
    save_checkpoint(cluster, tmp_path / "known.json")
    path, since = tmp_path / "case.jsonl", now()
    wait_for_record(cluster, cluster.client.config_set("app/meanwhile", 1).job_id)
    save_bundle(cluster, path, "--since", since)
    assert "had no outage" not in offline(path, "what-happened", node.name, "--from", path).stdout


def test_an_empty_directory_does_not_verify(tmp_path):
    assert "there are no records" in verify(tmp_path, status=1).stdout
