"""A guessed verb or name works, or its error leads to the right one."""

import json
import re
from datetime import UTC, datetime

import pytest

from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.shell import Shell
from lab.templates import Template, open_cluster


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        cluster.user("alice", "exausers")
        cluster.user("ci", "exausers")
        cluster.output("device_set", devices="web-01", address=cluster.nodes[0].host)
        cluster.output("schedule_add", name="report", cron="@yearly", job="node_list")
        wait_for_record(cluster, Template(cluster, "motd").install().job_id)
        yield cluster


@pytest.fixture
def shell(cluster):
    return Shell(cluster.cli_environment(), terminal=True)


@pytest.fixture
def alice(cluster):
    return Shell(cluster.cli_environment("alice"), terminal=True)


@pytest.mark.parametrize(
    ("guess", "exact"),
    [
        ("template show motd", "config get templates/motd"),
        ("device info web-01", "config get devices/web-01"),
        ("schedule get report", "config get schedules/report"),
        ("user show alice", "user_info username: alice"),
        ("user get alice", "user_info username: alice"),
        ("config list", "config get"),
        ("config show app", "config get app"),
        ("config get app/", "config get app"),
        ("config history app -j", "config log app -j"),
        ("version", "--version"),
    ],
)
def test_a_guessed_verb_prints_the_thing(shell, guess, exact):
    assert shell(guess) == shell(exact)


def test_an_entry_is_shown_only_to_who_may_read_it(alice):
    assert alice("template show motd", status=3) == alice("config get templates/motd", status=3)


def test_logs_prints_the_output_of_a_job(cluster, shell):
    job = cluster.exec("command_run", argv=["/bin/sh", "-c", "echo got $((6 * 7))"], user="root")
    assert "got 42" in shell(f"logs {job.job_id}")


@pytest.mark.parametrize(
    "line", ["user disable alice", "schedule run report", "template edit motd", "device ping"]
)
def test_an_unknown_verb_lists_the_jobs_of_its_noun(cluster, shell, line):
    printed = shell(line, status=2)
    jobs = [job for job in cluster.client.job_list() if job.startswith(f"{line.split()[0]}_")]
    assert f"there are {', '.join(jobs)}\n" in printed
    assert not re.search(r"^ *(field|name) ", printed, re.M)


def test_only_a_pipe_gets_the_field_as_a_line(cluster, shell):
    line = "user create bob userid: many group: exausers"
    printed = shell(line, status=2)
    assert "userid" in printed
    assert not re.search(r"^ *(field|name) ", printed, re.M)
    piped = Shell(cluster.cli_environment())(line, status=2)
    assert "\n  name invalid_parameter\n  field userid\n" in piped


def test_only_an_administrator_is_told_whose_token_it_is(cluster, shell, alice):
    cluster.output("token_create", name="nightly", username="ci")
    assert "`username: ci`" in shell("token revoke nightly", status=2)
    unknown = alice("token revoke unknown", status=2)
    assert alice("token revoke nightly", status=2) == unknown.replace("unknown", "nightly")


def test_a_token_is_named_with_its_user(cluster, shell, alice):
    for user in ["ci", "admin"]:
        cluster.output("token_create", name="pipeline", username=user)
    alice("token revoke ci/pipeline", status=3)
    shell("token revoke ci/pipeline username: admin", status=2)
    shell("token revoke ci/pipeline")
    tokens = cluster.output("token_list")
    assert [token["user"] for token in tokens if token["name"] == "pipeline"] == ["admin"]


def test_the_name_of_a_token_may_come_from_a_file(shell, tmp_path):
    (tmp_path / "name").write_text("filed")
    shell(f"token create name: '{{< {tmp_path}/name}}'")
    shell("token revoke filed")


@pytest.mark.parametrize("command", ["history", "history --count name", "history export"])
def test_the_history_takes_the_name_of_a_node(shell, command):
    assert "template_set" in shell(f"{command} --name template_set --node n11")
    printed = shell(f"{command} --node n13", status=2)
    assert "there is no node n13" in printed
    assert "n11" in printed


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("--by alcie", "there is no user alcie now; did you mean alice?"),
        ("--by alic --count name", "did you mean alice?"),
        ("--name user_creat", "did you mean user_create?"),
        ("--device web-1", "did you mean web-01?"),
        ("--node 13", "there is no node 13"),
    ],
)
def test_a_filter_with_an_unknown_name_warns(cluster, words, warning):
    ended = cluster.cli("history", "-j", *words.split())
    assert json.loads(ended.stdout) == []
    assert warning in ended.stderr


def test_a_filter_with_known_names_does_not_warn(shell, alice):
    for caller in [shell, alice]:
        printed = caller("history --by alice --name user_delete --device web-01 --node n11")
        assert "warning" not in printed


def test_a_warning_names_no_device_to_who_may_not_list_them(alice):
    assert "web-01" not in alice("history --device web-1")


def test_a_map_takes_keys_and_values(cluster, shell):
    for words, labels in [
        ("--set rack=a", {"rack": "a"}),
        ("--set rack=007,row=1.10", {"rack": "007", "row": "1.10"}),
        ("--set rack=b --set row=db,web", {"rack": "b", "row": "db,web"}),
        ("set: rack=c,row=true", {"rack": "c", "row": "true"}),
    ]:
        shell(f"node label n11 {words}")
        assert cluster.client.config_get("nodes/11/labels") == labels
    for words in ("rack", "=a", "'rack=a row=b'"):
        shell(f"node label n11 --set {words}", status=2)


def test_the_history_takes_plain_words_for_stages_and_lists_the_choices(cluster, shell):
    job = cluster.start("command_run", argv=["/bin/sh", "-c", "sleep 600"], user="root")
    wait_for("the running job", lambda: f"{job} " in shell("history --stage running"))
    assert f"{job} " not in shell("history --stage waiting")
    shell(f"cancel {job}")
    assert "submitted, scheduled, executed" in shell("history --stage busy", status=2)
    assert "ok, failed" in shell("history --outcome bad", status=2)


def test_a_final_slash_deletes_nothing(cluster, shell):
    cluster.client.config_set("app/kept/port", 80)
    shell("config delete app/kept/", status=2)
    assert cluster.client.config_get("app/kept/port") == 80


def test_a_time_stands_for_a_revision(cluster, shell):
    first = cluster.client.config_set("app/timed", "one").revision
    cluster.client.config_set("app/beside", 1)
    then = datetime.now(UTC).isoformat()
    assert shell(f"config get app/timed --revision {first}") == "one\n"
    cluster.client.config_set("app/timed", "two")
    assert shell(f"config diff {then}") == "~ app/timed: one → two\n"
    assert shell("config diff 1d") == shell("config diff 1")
    assert shell(f"config get app/timed --revision {then}") == "one\n"
    assert "a time" in shell("config diff soon", status=2)
    shell(f"config rollback {then} app/timed --yes")
    assert cluster.client.config_get("app/timed") == "one"


def test_a_rollback_to_before_the_cluster_deletes_nothing(cluster, shell):
    then = datetime.now(UTC).isoformat()
    wait_for_record(cluster, cluster.client.config_set("app/young", 1).job_id)
    for path in ("app/young", ""):
        assert "a later time" in shell(f"config rollback 30d {path} --yes", status=2)
    assert cluster.client.config_get("app/young") == 1
    shell(f"config rollback {then} app/young --yes")
    assert "young" not in cluster.client.config_get("app")


def test_undo_takes_the_last_change_unless_a_script_has_lost_its_argument(cluster, shell):
    for value in ("before", "after"):
        wait_for_record(cluster, cluster.client.config_set("app/undone", value).job_id)
    assert re.search("before.* → .*after", shell("config log app/undone --values"))
    shell("config undo --yes", status=2)
    shell("config undo", typed="y\n")
    assert cluster.client.config_get("app/undone") == "before"
    shell("config undo last --yes")
    assert cluster.client.config_get("app/undone") == "after"


def test_job_after_the_name_of_a_job_is_its_parameter(cluster, shell):
    for name, line in {
        "a": "schedule add a --cron @yearly --job node_list",
        "b": "schedule add b @yearly --job=node_list",
        "c": "exec schedule_add --job node_list name: c cron: @yearly",
    }.items():
        shell(line)
        assert cluster.client.config_get(f"schedules/{name}/job") == "node_list"
    assert "tiebeam apply" in shell("plan schedule add d --cron @yearly --job node_list")
    assert "node_lst" in shell("schedule add d --cron @yearly --job node_lst", status=2)
    assert shell("exec --job user_info alice") == shell("user info alice")
    assert "--job" in shell("help schedule add").partition("Parameters:")[2]


@pytest.mark.parametrize("prefix", ["user_create", pytest.param("", marks=pytest.mark.long)])
def test_a_terminal_gets_no_piece_of_a_json_example(cluster, shell, prefix):
    for job in cluster.client.job_list():
        if job.startswith(prefix):
            text = shell(f"help {job}").partition("Examples:")[0]
            assert not re.search(r'^(Example:|\s+[{\[]*"[^"]+":)', text, re.M), text
    assert '"login_enabled":' in cluster.cli("help", "user_create").stdout
