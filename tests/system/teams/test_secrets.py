"""A team's secrets: hints that work as typed, answers that end, and what a colleague sees."""

import json
import re

import pytest

from consul.agents import Agent
from lab.cluster import PORT
from lab.records import wait_for_record
from lab.watchers import Service
from teams.company import Person, Team, issue
from values.vault import new_password, shell_of

LOG = {"name": "LOG", "value": "info"}
PAGE = {"name": "PAGE_TOKEN", "value": "first"}
QUOTED_FLAG = "--secret='[^']*'"
JSON_LIST = r"'\[.*\]'"


@pytest.fixture(params=["administrator", "member", "pipeline"])
def shell(request, cluster, team):
    """The pipeline has only the two rights that the manual gives a service."""
    if request.param == "pipeline":
        person = Person(cluster)
        may = ("config_get", "config_set", "config_merge", "config_delete")
        issue(cluster, person.username, *may, paths=[team.path])
        return person.shell
    return team.dana.shell if request.param == "member" else shell_of(cluster)


def hinted(said, pattern):
    return re.search(pattern, said.partition("hint")[2])[0]


def is_encrypted(team, key):
    return list(team.cluster.client.config_get(f"{team.path}/{key}")) == ["secret"]


def importer(shell, team, folder):
    def load(values, flags="", status=0):
        (file := folder / "values.json").write_text(json.dumps(values))
        return shell(f"config import {file} --path {team.path} --yes {flags}", status=status)

    return load


def test_the_hint_for_a_typed_map_keeps_it_a_map(team, shell):
    line = f"config set {team.path}/db '{{host: db1, password: first, token: second}}'"
    assert "--string" in shell(f"{line} --secret", status=2)
    shell(f"{line} {hinted(shell(line, status=2), r'--secret[^ ]*')}")
    assert team.stored() == {"db": {"host": "db1", "password": "first", "token": "second"}}
    assert is_encrypted(team, "db/password") and is_encrypted(team, "db/token")
    shell(f"config set {team.path}/key '{{a: 1}}' --secret --string")
    assert team.stored()["key"] == "{a: 1}"


def test_the_hints_for_keys_with_a_comma_or_a_space(team, shell, tmp_path):
    line = f'config set {team.path}/db \'{{"a,b_password": first, "c password": second, n: 1}}\''
    shell(f"{line} {hinted(shell(line, status=2), QUOTED_FLAG)}")
    assert is_encrypted(team, "db/a,b_password") and is_encrypted(team, "db/c password")
    load = importer(shell, team, tmp_path)
    load({"d, e_token": "first"}, "--plain")
    said = load({"d, e_token": "second"}, "--secret", status=2)
    load({"d, e_token": "second"}, hinted(said, QUOTED_FLAG))
    assert is_encrypted(team, "d, e_token")


def test_the_hint_for_a_client_of_consul(cluster, team, shell):
    writer = Service(cluster, may=["config_get", "config_set"], reveal=True, paths=[team.path])
    agent = Agent(cluster.master().host, PORT, cluster.ca_file, writer.token, team.name)
    for key, flag in {"a%20password": "--secret", "page_token": "--plain"}.items():
        assert agent.call("PUT", f"@/{key}", b"none").text == "true"
        refused = agent.call("PUT", f"@/{key}", b"first")
        shell(f"{re.search('config set [^`]*', refused.text)[0]} {flag}")
        assert agent.call("PUT", f"@/{key}", b"second").text == "true"
    assert is_encrypted(team, "a password") and team.stored()["page_token"] == "second"


@pytest.mark.parametrize("job", ["config_set", "config_merge"])
def test_the_hint_for_a_job_names_its_own_flags(team, shell, job):
    for key, flag in {"a": "--secrets", "b": "--plain"}.items():
        line = f"{job} {team.path}/{key} --value '{{password: first, token: second}}'"
        said = shell(line, status=2)
        shell(f"{line} {hinted(said, flag)} {hinted(said, JSON_LIST)}")
    assert is_encrypted(team, "a/password") and is_encrypted(team, "a/token")
    assert team.cluster.client.config_get(f"{team.path}/b/token") == "second"


def test_the_hints_for_a_dropped_secret(team, shell, tmp_path):
    line = f"config set {team.path}/db '{{port: 2}}'"
    shell(f"config set {team.path}/db/password first --secret")
    said = shell(line, status=2)
    assert f"{team.path}/db/password" in said and team.stored() == {"db": {"password": "first"}}
    shell(f"{line} {hinted(said, '--yes')}")
    assert team.stored() == {"db": {"port": 2}}
    shell(f"config set {team.path}/db/password second")
    load = importer(shell, team, tmp_path)
    shell(hinted(load({"db": "off"}, status=2), "config delete [^`]*"))
    load({"db": "off"})


def test_the_hints_after_an_earlier_plain(team, shell, tmp_path):
    load = importer(shell, team, tmp_path)
    load({"password": "changeme", "page_token": "page-1"}, "--plain")
    values = {"password": "changeme", "page_token": "page-2", "api_key": "first"}
    load(values, f"--secret {hinted(load(values, '--secret', status=2), '--plain=[^ ]*')}")
    values["password"] = "second"
    load(values, f"--secret {hinted(load(values, '--secret', status=2), '--secret=[^ ]*')}")
    assert team.stored() == values
    assert is_encrypted(team, "password") and is_encrypted(team, "api_key")
    load({"page_token": "page-3"})


def test_plain_covers_only_the_present_items_and_lines(team, tmp_path):
    load = importer(team.ci.shell, team, tmp_path)
    load({"env": [PAGE], "file": "port: 1\ntoken: first\n"}, "--plain")
    load({"env": [LOG, PAGE], "file": "port: 2\ntoken: first\n"})
    more = {
        "env": [PAGE, {"name": "DB_PASSWORD", "value": "second"}],
        "file": "token: first\nurl: amqp://shop:second@mq/\n",
    }
    said = load(more, status=2)
    assert f"{team.path}/env" in said and f"{team.path}/file" in said
    load(more, "--secret")
    assert is_encrypted(team, "env") and is_encrypted(team, "file")


def test_a_definition_answers_for_new_items_by_its_own_schema(team):
    for items in ([PAGE], [PAGE, PAGE | {"value": "second"}]):
        schemas = {"schemas": {f"{team.path}/env": {"secret": False}}}
        team.ci.run("cluster_apply", definition=team.definition(env=items) | schemas).check()


@pytest.mark.parametrize("way", ["undo", "revert"])
def test_the_way_back_takes_a_plain_along(team, way):
    key, shell = f"{team.path}/password", team.dana.shell
    team.dana.config_set(f"{team.path}/port", 1)
    options = {"confirm_within_s": 600} if way == "revert" else {}
    change = team.dana.config_set(key, "changeme", secret=False, **options)
    if way == "revert":
        shell(f"revert {change.job_id}")
    else:
        undone = team.dana.run("config_undo", revision=change.revision).check()
    assert "looks like a secret" in shell(f"config set {key} second", status=2)
    if way == "undo":
        team.dana.run("config_undo", revision=undone.revision).check()
        shell(f"config set {key} third")


def test_a_colleague_without_reveal_reads_no_old_value_of_a_secret(cluster):
    team, word = Team(cluster, reveal=False), new_password()
    key, ci = f"{team.path}/dsn", team.ci
    jobs = [
        ci.config_set(key, word, dry_run=True),
        ci.config_set(team.path, {"dsn": word, "host": "db1"}),
        ci.config_change(set={key: f"{word}2"}),
        ci.run("cluster_apply", definition=team.definition(dsn=word)),
        ci.run("config_get", path=team.path),
        ci.run("config_log", path=team.path),
        ci.run("config_blame", path=team.path),
    ]
    lines = [f"{verb} {job.job_id}" for job in jobs for verb in ("show", "what-happened")]
    lines += [f"result {job.job_id}" for job in jobs]
    lines += [f"what-happened {key}", f"what-happened {team.path} -j", "history export"]
    wait_for_record(cluster, jobs[-1].job_id)
    assert word in team.dana.shell(f"show {jobs[1].job_id}")
    wait_for_record(cluster, ci.config_set(key, "second", secret=True).job_id)

    def read(person):
        calls = ("job_info", "job_result", "job_file")
        answers = [person.call(method, [job.job_id]) for job in jobs for method in calls]
        return dict(zip(lines, map(person.shell, lines), strict=True)) | {"calls": str(answers)}

    shown = read(team.dana)
    assert not [line for line, said in shown.items() if word in said]
    assert "db1" in shown["history export"] and "withheld" in shown["calls"]
    assert not list(team.dana.history(text=word))
    issue(cluster, team.dana.username, "config_get", paths=[team.path], reveal=True)
    assert word in team.dana.shell("history export") and list(team.dana.history(text=word))


def test_a_client_of_consul_encrypts_a_new_secret_unless_a_reader_would_lose_it(cluster):
    def put(key, text):
        return agent.call("PUT", f"@/{key}", text.encode())

    writer = Service(cluster, may=["config_get", "config_set"], reveal=True)
    root, word = writer.path.removeprefix("app/"), new_password()
    agent = Agent(cluster.master().host, PORT, cluster.ca_file, writer.token, root)
    assert put("db/password", word).text == "true" and agent.get("@/db/password?raw").text == word
    assert word not in str(cluster.client.config_get(writer.path))
    for number, text in enumerate(["{cipher}AQB7", "ENC(x1Y2)", "vault:secret/shop#pw"]):
        assert put(f"{number}/password", text).text == "true"
        assert cluster.client.config_get(f"{writer.path}/{number}/password") == text
    assert "exists already" in put("0/password", word).text

    reader = Service(cluster, paths=[f"{writer.path}/web"])
    refused = put("web/password", word)
    assert refused.status == 400 and f"Permit {reader.permit} " in refused.text
    line = re.search("config set [^`]*", refused.text)[0]
    shell_of(cluster)(f"{line} --secret")
    assert put("web/password", word).text == "true"
