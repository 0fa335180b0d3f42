"""`--name value` as a job's parameter, beside the flags and commands of `tiebeam` itself."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from lab.cluster import PASSWORD
from lab.plugins import install, open_cluster
from lab.records import wait_for_record
from lab.shell import Shell

COPY = {
    "script": "true",
    "params": [
        {"name": "source"},
        {"name": "target"},
        {"name": "force", "type": "bool", "optional": True},
        {"name": "nice_level", "type": "int", "optional": True},
        {"name": "tags", "type": "list", "optional": True},
    ],
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        install(cluster, "site", copy=COPY)
        yield cluster


@pytest.fixture
def shell(cluster):
    return Shell(cluster.cli_environment())


def test_flags_create_a_user_and_a_token(cluster, shell):
    shell(f"user create gina --userid 1001 --group exausers --login-enabled --password {PASSWORD}")
    assert cluster.connect("gina").job_list()
    before = datetime.now(UTC)
    token = json.loads(shell("token create backup --ttl 30d -j"))
    made = datetime.fromisoformat(token["expires"]) - timedelta(days=30)
    assert before - timedelta(seconds=1) <= made <= datetime.now(UTC)


@pytest.mark.parametrize(
    ("words", "more"),
    [
        ("--source a --target=b", {}),
        ("b --source a", {}),
        ("source: a --target b --reason why", {}),
        ("--source a -a '{target: b}'", {}),
        ("a --target 1.10", {"target": "1.10"}),
        ("a --target 'x: y=z'", {"target": "x: y=z"}),
        ("a --target=--dry-run", {"target": "--dry-run"}),
        ("a b --nice-level -5", {"nice_level": -5}),
        ("a b --nice_level 5 --tags '[x, 1]'", {"nice_level": 5, "tags": ["x", 1]}),
        ("a b --force", {"force": True}),
        ("--force old --target b", {"force": True, "source": "old"}),
        ("--force source: a target: b", {"force": True}),
        ("--force source=a target=b", {"force": True}),
        ("a b --force false", {"force": False}),
        ("a b --force=no", {"force": False}),
    ],
)
def test_a_flag_is_a_parameter(cluster, shell, words, more):
    job = shell(f"start site copy {words}").strip()
    cluster.result(job).check()
    assert cluster.client.info(job)["parameters"] == {"source": "a", "target": "b"} | more


def test_plan_and_apply_take_flags_and_their_values_from_files(cluster, shell):
    secret = f"--password '{{< {cluster.password_file}}}'"
    printed = shell(f"plan user create hal --userid 1002 --group exausers {secret}")
    plan = re.search(r"tiebeam apply (\S+)", printed)[1]
    assert "no parameter `--dry-run`" in shell(f"apply {plan} {secret} --dry-run", status=2)
    assert "hal" not in cluster.output("user_list")
    shell(f"apply {plan} {secret}")
    assert cluster.connect("hal").job_list()


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("user create ida --userid 1003 --grup exausers", "did you mean `--group`?"),
        ("site copy a b --colour red", "--nice-level"),
        ("site copy a --target", "`--target` needs a value"),
        ("site copy a --target --force", "`--target` needs a value"),
        ("site copy a --target b --target c", "twice"),
        ("site copy a --target b target: c", "twice"),
        ("site copy a --force=never", "takes true or false"),
        ("site copy a --force n", "takes true or false"),
        ("site copy --force old new", "put the flags after the bare words"),
        ("site copy source: a --target two words", "quote a value with spaces"),
        ("plan site copy source: a --target two words", "quote a value with spaces"),
    ],
)
def test_a_wrong_flag_is_explained_by_the_job(shell, line, said):
    printed = shell(line, status=2)
    assert said in printed
    assert "Usage:" not in printed


@pytest.mark.parametrize(
    "line",
    [
        "config_set path: app/typo value: 1 --dryrun",
        "config_set path: app/typo value: 1 --dry_run",
        "config_set path: app/typo value: 1 --dry=true",
        "config_set --dryrun app/typo 1",
        "start config_set app/typo --dryrun --value 1",
        "exec -c config_set -a '{path: app/typo, value: 1}' --dryrun",
        "exec --dryrun config_set app/typo 1",
        "group list --dryrun",
    ],
)
def test_a_mistyped_flag_runs_no_job(cluster, shell, line):
    assert "--dry-run" in shell(line, status=2)
    wait_for_record(cluster, cluster.exec("config_get", path="app").job_id)
    assert not {"config_set", "group_list"} & {it.get("name") for it in cluster.client.history()}


def test_each_parameter_with_the_name_of_a_flag_gets_a_hint(cluster, shell, tmp_path):
    flags = set(re.findall(r"^ +(?:-\w, )?--([a-z-]+)", shell("exec -h"), re.M)) | {"param"}
    schemas = cluster.client.call("rpc.discover", [])["components"]["schemas"]
    clashes = {
        (job, name)
        for job, schema in schemas.items()
        for name in schema["properties"]
        # The schemas with capitals describe results.
        if job.islower() and name.replace("_", "-") in flags
    }
    # There the flag and the parameter mean the same.
    clashes.remove(("firmware_update", "plan"))
    # After a job's name, `--job` is its parameter.
    clashes -= {("schedule_add", "job"), ("right_check", "job")}
    assert ("credential_set", "user") in clashes
    terminal = Shell(cluster.cli_environment(), terminal=True)
    values = {"url": cluster.nodes[0].url, "user": "admin", "cluster": "none"}
    for job, name in sorted(clashes):
        flag = f"--{name.replace('_', '-')}"
        ended = cluster.cli(*job.split("_"), flag, values.get(name, tmp_path / "none"), check=False)
        assert f"write `{name}: VALUE` for the parameter of {job}" in ended.stderr
        spellings = re.findall(
            r"^  (\S+) ", terminal(f"help {job}").partition("Parameters:")[2], re.M
        )
        assert f"{name}:" in spellings
        assert flag not in spellings


def test_a_flag_of_the_command_line_keeps_its_meaning(cluster, shell):
    terminal = Shell(cluster.cli_environment("nobody"), terminal=True)
    assert "hint" not in terminal("credential set name: bmc user: ops secret: s --user admin")
    assert cluster.client.config_get("credentials/bmc/user") == "ops"
    assert "hint" not in shell("command_run argv: [/bin/true] --user admin")
    assert json.loads(shell("credential set --user admin -j", status=2))["error"]


@pytest.mark.parametrize("name", ["render", "approve", "logs", "version", "undo", "webhook"])
def test_a_plugin_with_the_name_of_a_newer_command_keeps_its_short_spelling(cluster, shell, name):
    job = {"script": "echo from-the-plugin", "params": [{"name": "what", "optional": True}]}
    install(cluster, name, page=job, s3=job)
    for words in ["page", "page front", "page what: front", "s3"]:
        assert "from-the-plugin" in shell(f"{name} {words}"), words
