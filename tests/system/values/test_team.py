"""A team with the manual's permit for its path needs no administrator, and gets nothing more."""

import json
import re

import pytest
import tiebeam

from lab.folders import CHECKOUT, files_with
from lab.records import wait_for_record
from lab.servers import report
from lab.watchers import Service
from values.vault import new_password, revealed, revision, shell_of

MARK = "config_schema_set/secrets"
OLD_VERBS = ["get", "set", "merge", "delete", "log", "diff", "blame", "undo"]
OLD_JOBS = [f"config_{verb}" for verb in OLD_VERBS]
# A word that only a schema outside the team's paths has.
FOREIGN = "rule-of-another-team"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


@pytest.fixture
def team(cluster):
    return Service(cluster, may=[*OLD_JOBS, MARK, "template_servers"])


def permit_of_the_manual():
    text = (CHECKOUT / "daemon/docs/access.md").read_text().replace("\\\n", "")
    return re.search(r"^\$ tiebeam (permit issue group:shop .*)", text, re.MULTILINE)[1]


def assert_forbidden(client, job, **params):
    with pytest.raises(tiebeam.Forbidden):
        client.exec(job, params)


def test_from_a_dotenv_file_to_an_undone_password(cluster, tmp_path):
    cluster.output("group_create", groupname="shop", groupid=3400)
    cluster.user("sam", "shop")
    shell_of(cluster)(permit_of_the_manual())
    sam, file = shell_of(cluster, "sam"), tmp_path / "shop.env"
    password, token, broken = (new_password() for _ in range(3))

    def start():
        printed = sam("""config env app/shop -- /bin/sh -c 'echo $DB_HOST $DB_PASSWORD $SEAL'""")
        return printed.split()

    file.write_text(f"DB_HOST=db1\nDB_PASSWORD={password}\n")
    load = f"config import {file} --path app/shop"
    assert "--secret" in sam(f"{load} --yes", status=2)
    assert "warning" not in sam(f"{load} --secret", typed="y\n")
    sam(f"config set app/shop/SEAL {token} --secret")
    assert start() == ["db1", password, token]

    file.write_text(f"DB_HOST=db2\nDB_PASSWORD={broken}\n")
    assert "warning" not in sam(load, typed="y\n")
    assert start() == ["db2", broken, token]
    # The newest change of the cluster is not the team's.
    cluster.client.config_set("app/other", 1)
    sam("config undo last", typed="y\n")
    assert start() == ["db1", password, token]
    assert cluster.client.config_get("app/other") == 1

    report(Service(cluster, paths=["app/shop"]), "shop1", paths=["app/shop"])
    for flags in ("", "--path app/shop", "--path app/shop --wait 1h"):
        assert "shop1" in sam(f"template servers {flags}")

    last = cluster.client.config_set("app/other", 2)
    wait_for_record(cluster, last.job_id)
    cluster.output("config_wait", revision=last.revision)
    for node in cluster.nodes:
        assert files_with(node, "db1"), "the search finds a value that is no secret"
        assert not [file for word in (password, token, broken) for file in files_with(node, word)]
    assert not [it for it in cluster.client.history(user="sam") if it.get("audit") == "denied"]


def test_an_older_permit_gains_nothing(cluster):
    team = Service(cluster, may=OLD_JOBS, reveal=True)
    with team.client() as client:
        assert_forbidden(client, "config_schema_set", path=team.path, secrets=[f"{team.path}/pw"])
        assert_forbidden(client, "template_servers", path=team.path)
        assert_forbidden(client, "template_servers")


def test_the_permit_covers_no_schema_and_no_other_path(cluster, team):
    own, other = f"{team.path}/pw", f"{team.path}2/pw"
    before = revision(cluster)
    with team.client() as client:
        for schema in ({"secret": True}, {}, None):
            assert_forbidden(client, "config_schema_set", path=team.path, schema=schema)
        for secrets in ([other], [own, other], [team.parent]):
            assert_forbidden(client, "config_schema_set", path=team.parent, secrets=secrets)
        for params in ({"secrets": [own], "schema": {}}, {"secrets": [own], "schema": None}):
            with pytest.raises((tiebeam.Forbidden, tiebeam.InvalidParameter)):
                client.exec("config_schema_set", params | {"path": team.path})
    assert revision(cluster) == before


def test_a_holder_sees_and_changes_no_schema_above_their_paths(cluster, team):
    schema = {"properties": {"other": {"const": FOREIGN}}}
    cluster.output("config_schema_set", path=team.parent, schema=schema)
    before = cluster.client.config_get("schemas")
    secret, password = f"{team.path}/pw", new_password()
    with team.client() as client:
        params = {"path": team.parent, "secrets": [secret]}
        planned = client.exec("config_schema_set", params, dry_run=True)
        marked = client.exec("config_schema_set", params)
        shown = [planned.plan, marked.output, client.info(wait_for_record(cluster, marked.job_id))]
        assert FOREIGN not in json.dumps(shown) + str(list(client.history()))
        client.config_set(secret, password)
    assert before.items() < cluster.client.config_get("schemas").items()
    assert password not in str(cluster.client.config_get(team.path))
    assert revealed(cluster, secret) == password


@pytest.mark.parametrize("keyword", ["properties", "patternProperties"])
def test_a_rule_above_for_that_key_checks_the_holders_secret(cluster, team, keyword):
    schema = {"properties": {"web": {keyword: {"pw": {"pattern": FOREIGN}}}}}
    cluster.output("config_schema_set", path=team.parent, schema=schema)
    with team.client() as client:
        marked = client.exec(
            "config_schema_set", {"path": team.path, "secrets": [f"{team.path}/pw"]}
        )
        refused = client.config_set(f"{team.path}/pw", "other", check=False)
    assert refused.name == "DECLINED" and "pattern" in refused.description
    assert FOREIGN not in refused.description + str(marked.output)


def test_a_holder_lists_only_the_servers_of_their_paths(cluster, team):
    other = Service(cluster)
    report(team, "own")
    report(other, "foreign")
    with team.client() as client:
        assert [row["host"] for row in client.exec("template_servers").output] == ["own"]
        assert not client.exec("template_servers", {"name": other.name}).output
        for path in (other.path, "app"):
            assert_forbidden(client, "template_servers", path=path)
