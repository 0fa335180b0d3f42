"""Commands as users of other tools guess them, beside the spellings that scripts rely on."""

import getpass
import json
from datetime import UTC, datetime, timedelta

import pytest

from lab.cluster import PASSWORD
from lab.shell import Shell

PROGRAMS = {"exec.enabled": True, "exec.allow": "/usr/bin/wc", "exec.users": getpass.getuser()}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(settings=PROGRAMS)
    cluster.user("alice", "exausers")
    cluster.output("bucket_add", bucket_name="site", public=True)
    cluster.client.config_set("app/port", 80)
    return cluster


@pytest.fixture
def shell(cluster):
    return Shell(cluster.cli_environment())


@pytest.mark.parametrize(
    ("words", "password"),
    [
        (f"password: {PASSWORD} -o json", PASSWORD),
        (f"password: {PASSWORD} -ojson", PASSWORD),
        (f"password: {PASSWORD} -o yaml --reason new", PASSWORD),
        (f"password: '{PASSWORD} -o json'", f"{PASSWORD} -o json"),
        (f"password: {PASSWORD} -o other", f"{PASSWORD} -o other"),
    ],
)
def test_a_final_output_option_is_no_part_of_a_password(cluster, shell, words, password):
    cluster.exec("user_delete", username="dan")
    assert PASSWORD not in shell(f"user_create username: dan userid: 1010 group: exausers {words}")
    assert cluster.connect("dan", password).job_list()


@pytest.mark.parametrize(
    "line", ["user_info username: alice", "user info alice", "config_log limit: 1"]
)
def test_a_final_output_option_is_no_part_of_a_name_or_number(shell, line):
    assert json.loads(shell(f"{line} -o json")) == json.loads(shell(f"{line} -j"))


def test_a_final_output_option_after_free_text_is_refused(cluster, shell):
    cluster.client.config_set("app/x", "before")
    for line in ("config_set path: app/x value: hello", "command_run argv: [/bin/wc] stdin: ps"):
        assert "--output" in shell(f"exec {line} -o json", status=2)
    assert cluster.client.config_get("app/x") == "before"


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("config_set path: app/x value: ssh -o BatchMode=yes", "ssh -o BatchMode=yes"),
        ("config_set value: get -o json path: app/x", "get -o json"),
        ("config_set path: app/x value: 'get -o json'", "get -o json"),
        ("config_set path: app/x value: [get, -o, json]", ["get", "-o", "json"]),
        ("config_set path: app/x value: 30d", "30d"),
        ("config_set path: app/x value: '{ttl_s: 30d}'", {"ttl_s": "30d"}),
        ("config_set path: app/x value: user list", "user list"),
        ("config_set path: app/x value: -param", "-param"),
        ("config_set 'path: app/x' 'value: 1'", 1),
        ("exec config_set '{path: app/x, value: 2}'", 2),
        ("exec -c config_set path: app/x value: 3", 3),
        ("exec config_set -a '{path: app/x, value: 4}'", 4),
        ("config set app/x -1", -1),
        ("config set app/x list", "list"),
    ],
)
def test_an_older_spelling_sets_the_same_value(cluster, shell, line, value):
    assert "--output" not in shell(line)
    assert cluster.client.config_get("app/x") == value


@pytest.mark.parametrize(
    ("line", "start"),
    [
        ("help config", "Show or change the configuration"),
        ("help status", "Show the cluster"),
        ("bucket --help", "Upload, download"),
        ("bucket ls", "site\t"),
        ("exec help user_create", "Description: Create a user"),
        ("user create --help", "Description: Create a user"),
        ("node list -o name", "n11\n"),
        ("config get app/port", "80\n"),
    ],
)
def test_an_older_spelling_runs_the_same_command(shell, line, start):
    assert shell(line).startswith(start)


@pytest.mark.parametrize(
    ("guess", "exact"),
    [
        ("user info alice", "user_info username: alice"),
        ("user_info alice", "user_info username: alice"),
        ("exec user info alice", "user_info username: alice"),
        ("-j user info alice", "user_info username: alice -j"),
        ("user info -j alice", "user_info username: alice -j"),
        ("group info exaadm", "group_info groupname: exaadm"),
        ("config_get app/port", "config_get path: app/port"),
        ("user ls", "user_list"),
        ("bucket list", "bucket ls"),
        ("remote volume list", "remote_volume_list"),
        ("remote-volume ls", "remote_volume_list"),
        ("help user create", "help user_create"),
        ("help user add", "help user_create"),
        ("help remote volume list details", "help remote_volume_list_details"),
        ("db backup add schedule --help", "help db_backup_add_schedule"),
    ],
)
def test_a_guess_prints_what_the_exact_spelling_prints(shell, guess, exact):
    assert shell(guess) == shell(exact)


@pytest.mark.long
def test_the_words_of_every_job_name_that_job(cluster, shell):
    # These nouns are commands too, with a help of their own.
    commands = ("config_", "history_", "bucket_", "plugin_", "template_", "what_")
    commands += ("cluster_apply", "cluster_diff", "cluster_export")
    for job in cluster.client.job_list():
        if not job.startswith(commands):
            described = json.loads(shell(f"help {job.replace('_', ' ')} -j"))
            assert described == cluster.client.call("job_desc", [job])[1], job


@pytest.mark.parametrize("line", ["user --help", "user -h", "help user"])
def test_a_noun_lists_its_jobs(shell, line):
    printed = shell(line).replace("_", " ")
    for verb in ["create", "delete", "info", "list", "modify", "passwd"]:
        assert f"user {verb}" in printed
    assert "group create" not in printed


def test_the_help_names_the_nouns_without_a_cluster(tmp_path):
    printed = Shell({"HOME": str(tmp_path), "TIEBEAM_SOCKET": str(tmp_path / "none")})("--help")
    assert all(noun in printed for noun in ["user", "token", "schedule"])


def test_words_join_after_start_and_plan(cluster, shell):
    job = shell("start remote volume list").strip()
    assert cluster.client.info(job)["name"] == "remote_volume_list"
    assert "alice" in shell("plan user remove alice")
    assert "alice" in cluster.output("user_list")


@pytest.mark.parametrize("name", ["nightly", "list", "delete", "a-b_c"])
def test_a_bare_word_is_the_name_even_if_it_is_a_verb(cluster, shell, name):
    shell(f"schedule create {name} cron: @yearly job: node_list")
    assert shell("schedule ls -o name") == f"{name}\n"
    shell(f"schedule delete {name}")
    assert not cluster.output("schedule_list")


def test_a_bare_word_is_the_first_declared_parameter(cluster, shell):
    shell("user add erin userid: 1020 group: exausers")
    assert cluster.output("user_list")["erin"]["id"] == 1020


@pytest.mark.parametrize(
    "line",
    [
        "user delete alice admin",
        "user delete nobody username: alice",
        "user delete alice username: nobody",
        "user delete alice -a '{username: nobody}'",
        "user delet alice",
        "user list alice",
        "nonsense list",
    ],
)
def test_an_unclear_command_is_refused(cluster, shell, line):
    shell(line, status=2)
    assert "alice" in cluster.output("user_list")


@pytest.mark.parametrize(
    ("typed", "seconds"),
    [("600", 600), ("90s", 90), ("5m", 300), ("2h", 7200), ("30d", 30 * 86400)],
)
def test_seconds_take_units(shell, typed, seconds):
    before = datetime.now(UTC)
    token = json.loads(shell(f"token create name: t{typed} ttl_s: {typed} -j"))
    made = datetime.fromisoformat(token["expires"]) - timedelta(seconds=seconds)
    assert before - timedelta(seconds=1) <= made <= datetime.now(UTC)
    shell(f"node_list --deadline {typed if seconds < 1000 else '1h'}")


@pytest.mark.parametrize("typed", ["30x", "-5m", "d", "999999999999999999d"])
def test_a_wrong_duration_is_refused(shell, typed):
    assert "ttl_s" in shell(f"token create name: wrong ttl_s: {typed}", status=2)


def test_a_count_takes_no_unit(shell):
    assert "limit" in shell("config_log limit: 5m", status=2)
