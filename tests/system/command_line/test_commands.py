"""Short ways to type things, and the forms of lists."""

import csv
import getpass
import io
import json
import re
import ssl

import httpx
import pytest
import tiebeam
import yaml

from lab.cluster import PASSWORD, PATIENCE, wait_for
from lab.records import wait_for_record
from lab.shell import Shell

PROGRAMS = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": getpass.getuser()}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(settings=PROGRAMS)
    cluster.user("alice", "exaadm")
    cluster.user("idle", "exausers")
    return cluster


@pytest.fixture(params=["terminal", "pipe"])
def shell(cluster, request):
    return Shell(cluster.cli_environment(), request.param == "terminal")


@pytest.mark.parametrize(
    ("words", "value"),
    [
        ("path=app/x value=7", 7),
        ("path=app/x value=a=b", "a=b"),
        ("path=app/x value=host:80", "host:80"),
        ("path=app/x 'value=[1, 2]'", [1, 2]),
        ("path=app/x value: rack=a", "rack=a"),
        ("path: app/x value: rack=b row=2", "rack=b row=2"),
    ],
)
def test_an_equals_sign_names_a_parameter_unless_it_is_in_a_value(cluster, shell, words, value):
    cluster.client.config_set("app/x", "before")
    shell(f"exec config_set {words}")
    assert cluster.client.config_get("app/x") == value


def test_a_value_keeps_an_o_with_a_format(cluster, shell):
    shell("exec config_set path: app/cmd value: 'kubectl get pods -o json'")
    assert cluster.client.config_get("app/cmd") == "kubectl get pods -o json"


def test_a_job_is_a_command(cluster, shell):
    shell("config_set path: app/x value: direct")
    assert shell("config_get path=app/x") == "direct\n"


def test_a_slip_gets_the_nearest_name(shell):
    assert ("`tiebeam node_list`" in shell("nodelist", status=2)) == shell.terminal
    assert "did you mean `node_list`?" in shell("node_lst", status=2)
    create = "user_create username: bob userid: 3000 grp: exausers"
    assert "did you mean `group`?" in shell(create, status=2)


def test_a_job_without_output_says_ok_on_a_terminal(cluster, shell):
    printed = shell(f"exec user_create username=eve userid=3001 group=exausers password={PASSWORD}")
    [made] = cluster.output("config_log", limit=1)
    cluster.output("user_delete", username="eve")
    said = f"ok {made['job']}, revision {made['revision']}\n"
    assert printed.endswith(said) if shell.terminal else printed == ""


def test_a_terminal_is_told_the_command_for_the_whole_of_a_cut_output(shell):
    params = json.dumps({"argv": ["/bin/sh", "-c", "seq 20000"]})
    printed = shell(f"exec command_run -A '{params}'")
    if shell.terminal:
        [command] = re.findall(r"the whole: tiebeam (file \S+ --command run-n11)\n", printed)
        assert shell(command).split() == [str(number) for number in range(1, 20001)]
    else:
        assert "truncated: true" in printed
        assert "the whole" not in printed


def test_a_list_is_a_table_on_a_terminal(cluster):
    heading, *rows = Shell(cluster.cli_environment(), True)("exec user_list").splitlines()
    assert {"NAME", "GROUP", "ID"} <= set(heading.split())
    assert [row.split()[0] for row in rows] == list(cluster.output("user_list"))
    assert {"admin", "exaadm", "1000"} <= set(rows[0].split())


def test_a_list_stays_yaml_in_a_pipe(cluster):
    printed = cluster.cli("exec", "user_list").stdout
    assert printed.startswith("admin:\n  additional_groups: []\n  authorized_keys: []\n")
    assert yaml.safe_load(printed) == cluster.output("user_list")


def test_the_form_of_a_list_can_be_chosen(cluster, shell):
    users = cluster.output("user_list")
    assert yaml.safe_load(shell("exec user_list -o yaml")) == users
    assert json.loads(shell("exec user_list --json")) == users
    assert shell("exec user_list -o name").splitlines() == list(users)
    # No table has a heading in a pipe.
    first_column = [line.split()[0] for line in shell("exec user_list -o table").splitlines()]
    assert first_column == (["NAME", *users] if shell.terminal else list(users))
    rows = csv.DictReader(io.StringIO(shell("exec user_list -o csv")))
    assert {row["name"]: int(row["id"]) for row in rows} == {n: u["id"] for n, u in users.items()}
    assert "csv" in shell("exec user_list -o xml", status=2)


def test_csv_keeps_commas_quotes_and_lines(cluster):
    rows = [{"name": "a", "note": 'one, "two"\nthree'}, {"name": "b", "note": "ü"}]
    cluster.client.config_set("app/rows", rows)
    printed = cluster.cli("exec", "config_get", "path=app/rows", "-o", "csv").stdout
    assert list(csv.DictReader(io.StringIO(printed))) == rows


@pytest.mark.parametrize("short", ["show", "file", "follow --last"])
def test_without_an_id_your_newest_job_that_is_no_read_is_meant(cluster, shell, short):
    cluster.client.config_set("app/x", "older")
    job = wait_for_record(cluster, cluster.client.config_set("app/x", "mine").job_id)
    cluster.output("node_list")
    cluster.connect("alice").config_set("app/x", "hers")
    assert shell(f"{short.split()[0]} {job}") in shell(short)
    assert "no job" in shell(short, status=2, TIEBEAM_USER="idle")


def test_whoami_names_user_and_groups(shell):
    printed = shell("whoami", TIEBEAM_USER="idle")
    assert "idle" in printed
    assert "exausers" in printed
    shell("whoami", status=3, TIEBEAM_USER="nobody")


def test_help_explains_a_command_below_another(shell):
    assert "Usage: tiebeam config set" in shell("help config set")
    assert "sett" in shell("help config sett", status=2)


def test_a_short_password_is_refused_and_not_shown(cluster, shell):
    create = "exec user_create username=bob userid=3000 group=exausers password="
    # These are 7 characters, but 14 bytes.
    printed = shell(create + "ü" * 7, status=1)
    assert "8 characters" in printed and "ü" not in printed
    assert "characters" not in shell(create + "ü" * 8)
    cluster.output("user_delete", username="bob")


def test_a_setting_refuses_short_passwords(make_cluster):
    cluster = make_cluster()
    bob = {"username": "bob", "userid": 3000, "group": "exausers"}
    cluster.output("general_settings", changes={"login": {"password_chars_min": 25}})
    for job, params in [("user_create", bob), ("user_passwd", {"username": "admin"})]:
        with pytest.raises(tiebeam.TiebeamError, match="25"):
            cluster.output(job, params, password="x" * 24)
    assert "bob" not in cluster.connect().exec("user_list").output
    cluster.output("user_create", bob, password="x" * 25)


def test_the_output_on_a_dead_node_is_an_error_and_no_last_piece(make_cluster):
    cluster = make_cluster(3, settings=PROGRAMS)
    node = next(node for node in cluster.nodes if node is not cluster.master())
    argv = ["/bin/sh", "-c", "echo begun; sleep 300"]
    job = cluster.start("command_run", argv=argv, nodes=[node.id])
    wait_for("the output", lambda: "begun" in str(cluster.client.info(job).get("live")))
    node.kill9()
    # A client would repeat the call until its time is up.
    call = {"jsonrpc": "2.0", "id": 1, "method": "job_output", "params": [job, f"run-{node.name}"]}
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    with httpx.Client(verify=tls, timeout=PATIENCE, trust_env=False) as plain:
        answer = plain.post(f"{cluster.master().url}/rpc2", json=call, auth=("admin", PASSWORD))
    assert "does not answer" in answer.text
    assert answer.json()["error"]["code"] == tiebeam.TooBusy.code
