"""The list of jobs: short and in local time for a person, whole and in UTC for a script."""

from datetime import datetime, timedelta

import pytest

from lab.shell import Shell


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(params=["terminal", "pipe"])
def shell(cluster, request):
    return Shell(cluster.cli_environment(), request.param == "terminal")


def rows(printed):
    """The words of each line, by its first one."""
    return {words[0]: words[1:] for words in map(str.split, printed.splitlines()) if words}


def test_a_terminal_shows_reads_only_to_who_asks_for_them(cluster, shell):
    change = cluster.client.config_set("app/x", 1).job_id
    read = cluster.exec("user_list").job_id
    listed = rows(shell("history"))
    assert change in listed
    assert (read in listed) != shell.terminal
    assert {change, read} <= set(rows(shell("history --reads")))
    assert read in rows(shell("history --name user_list"))


def test_a_terminal_tells_a_preview_from_a_change(cluster, shell):
    preview = cluster.client.config_set("app/x", 2, dry_run=True).job_id
    change = cluster.client.config_set("app/x", 3).job_id
    listed = rows(shell("history"))
    assert "ok" in listed[change]
    assert listed[preview][-1] == ("previewed" if shell.terminal else "ok")


def test_a_terminal_has_local_times_and_names_their_zone(cluster, shell):
    job = cluster.client.config_set("app/x", 4).job_id
    submitted = cluster.client.info(job)["stages"]["submitted"]
    listed = rows(shell("history", TZ="JST-9"))
    if shell.terminal:
        local = datetime.fromisoformat(submitted) + timedelta(hours=9)
        assert listed["JOB"][:2] == ["SUBMITTED", "(JST)"]
        assert listed[job][:2] == [f"{local:%Y-%m-%d}", f"{local:%H:%M:%S}"]
    else:
        assert listed[job][0] == submitted


def test_a_time_may_be_a_length_or_a_word(cluster, shell):
    job = cluster.client.config_set("app/x", 5).job_id
    for time in ("1h", "yesterday"):
        assert job in rows(shell(f"history --since {time}", TZ="JST-9"))
        assert job not in rows(shell(f"history --until {time}", TZ="JST-9"))
    assert '"soon" is no time' in shell("history --since soon", status=2)
