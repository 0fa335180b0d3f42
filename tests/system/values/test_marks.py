"""A secret's mark outlasts its schema and moves with its value. A path has no wildcards."""

import json

import pytest
import tiebeam

from as_code.pipeline import DIFFERS, Pipeline, secret
from lab.folders import files_with
from lab.records import wait_for_record
from lab.shell import Shell
from lab.watchers import Service
from values.vault import new_password, new_path, revealed, revision

PORT = {"properties": {"port": {"type": "integer"}}}
LIVE = {"properties": {"pw": {"secret": True, "pattern": "^live_"}}}
MOVER = ["config_get", "config_delete", "config_set"]
NO_WILDCARD = "`*` is no wildcard"
# The guess does not know the key `dsn`, so only its mark keeps a value out of the history.
MARKS = {
    "flag": ["config set {0}/dsn first --secret"],
    "list": ["config schema set {0} --secrets {0}/dsn", "config set {0}/dsn first"],
    "every_key": [
        "config_schema_set {0} --schema '{{properties: {{port: {{}}}}, "
        "additionalProperties: {{writeOnly: true}}}}'",
        "config set {0}/dsn first",
    ],
}
# PATH has the keys `prod` and `*.example.org`, and STAR is a path below it.
SELECTIONS = {
    "mark": "config schema set PATH --secrets STAR/dsn",
    "schema": "config_schema_set STAR --schema '{type: object}'",
    "permit": "permit issue admin --may config_get --paths 'STAR'",
    "free_paths": "general_settings --changes '{approvals: {free_paths: [\"STAR\"]}}'",
    "freeze": "cluster freeze add sale --paths 'STAR' --for 1h --reason sale",
    "export": "history export --path STAR",
    "history": "history --path STAR",
    "log": "config log STAR",
}
DEFINED_SELECTIONS = {
    "schemas": {"STAR": {"type": "object"}},
    "permits": [{"to": "admin", "may": ["config_get"], "paths": ["STAR"]}],
    "settings": {"approvals": {"free_paths": ["STAR"]}},
}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def pipeline(cluster):
    return Pipeline(cluster)


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def shell(pipeline):
    return Shell(pipeline.environment)


@pytest.fixture
def path():
    return new_path()


@pytest.fixture(params=MARKS)
def marked(request, admin, shell, path):
    """A path with a port, whose key `dsn` is marked and has the secret `first`."""
    admin.config_set(path, {"port": 80})
    for line in MARKS[request.param]:
        shell(line.format(path))
    return path


def set_schema(cluster, path, schema):
    return cluster.exec("config_schema_set", path=path, schema=schema).check()


def move(client, source, target, **options):
    return client.exec("config_move", {"from": source, "to": target}, check=False, **options)


def assert_marked(cluster, key):
    """A path with a secret counts as marked anyway, so this deletes the secret first."""
    admin, word = cluster.client, new_password()
    if admin.config_get(key, default=None):
        admin.config_delete(key)
    wait_for_record(cluster, admin.config_set(key, word).job_id)
    assert revealed(cluster, key) == word and not files_with(cluster.nodes[0], word)


def checks_port(cluster, path):
    params = {"path": f"{path}/port", "value": "none"}
    ended = cluster.client.exec("config_set", params, dry_run=True, check=False)
    assert ended.ok or "schema" in ended.description
    return not ended.ok


@pytest.mark.parametrize("has_value", [True, False])
@pytest.mark.parametrize("schema", [PORT, True, None, {"secret": False}], ids=str)
def test_a_mark_outlasts_a_new_schema(cluster, admin, marked, schema, has_value):
    if not has_value:
        admin.config_delete(f"{marked}/dsn")
    assert "secret" not in str(set_schema(cluster, marked, schema).warnings)
    assert checks_port(cluster, marked) == (schema == PORT)
    assert_marked(cluster, f"{marked}/dsn")


def test_a_schema_for_the_key_checks_the_secret_and_keeps_it_one(cluster, admin, marked):
    key = f"{marked}/dsn"
    set_schema(cluster, key, {"type": "string", "minLength": 5})
    assert cluster.exec("config_set", path=key, value="four").name == "DECLINED"
    set_schema(cluster, key, None)
    admin.config_set(key, "four")
    assert_marked(cluster, key)


def test_a_mark_outlasts_a_definition_and_its_prune(cluster, pipeline, marked):
    name = {"name": marked.removeprefix("app/")}
    definition = name | {"schemas": {marked: PORT}}
    pipeline.diff(definition, status=DIFFERS)
    assert "warning" not in pipeline.apply()
    pipeline.diff()
    assert "nothing to change" in pipeline.apply()
    assert checks_port(cluster, marked)
    assert_marked(cluster, f"{marked}/dsn")
    pipeline.apply(name, "--prune")
    pipeline.diff(name, "--prune")
    assert not checks_port(cluster, marked)
    assert_marked(cluster, f"{marked}/dsn")


def test_a_definition_needs_a_reference_at_an_inherited_mark(cluster, pipeline, marked):
    word, schemas = new_password(), {"schemas": {marked: PORT}}
    said = pipeline.apply(schemas | {"values": {marked: {"dsn": word}}}, status=2)
    assert "$secret" in said and word not in said
    pipeline.apply(schemas | {"values": {marked: {"dsn": secret("dsn")}}}, secrets={"dsn": word})
    pipeline.diff()
    assert revealed(cluster, marked) == {"dsn": word}
    assert_marked(cluster, f"{marked}/dsn")
    assert not files_with(cluster.nodes[0], word)


@pytest.mark.parametrize("back", ["undo last", "rollback {before}"])
def test_a_mark_outlasts_the_undo_of_its_schema(cluster, shell, path, back):
    before = revision(cluster)
    set_schema(cluster, path, {"properties": PORT["properties"] | {"dsn": {"secret": True}}})
    shell(f"config {back.format(before=before)} --yes")
    assert not checks_port(cluster, path)
    assert_marked(cluster, f"{path}/dsn")


def test_a_schema_can_be_undone_after_a_later_mark(cluster, shell, path):
    change = set_schema(cluster, path, PORT)
    shell(f"config set {path}/dsn first --secret")
    shell(f"config undo {change.revision} --yes")
    assert not checks_port(cluster, path) and revealed(cluster, path) == {"dsn": "first"}
    assert_marked(cluster, f"{path}/dsn")


def test_an_old_secret_false_does_not_return(cluster, admin, shell, path):
    before = admin.config_set(f"{path}/dsn", "open", secret=False).revision
    admin.config_set(f"{path}/dsn", "first", secret=True)
    shell(f"config rollback {before} --yes")
    assert_marked(cluster, f"{path}/dsn")


@pytest.mark.parametrize("level", ["key", "parent", "definition"])
def test_secret_false_removes_a_mark(cluster, admin, pipeline, marked, level):
    key, opened = f"{marked}/dsn", {"properties": {"dsn": {"secret": False}}}
    if level == "key":
        set_schema(cluster, key, {"secret": False})
    elif level == "parent":
        set_schema(cluster, marked, opened)
    else:
        pipeline.apply({"schemas": {marked: opened}})
        pipeline.diff()
    assert list(admin.config_get(key)) == ["secret"] and revealed(cluster, key) == "first"
    admin.config_set(key, "open")
    assert admin.config_get(key) == "open"


def test_a_holder_who_may_mark_removes_no_mark(cluster):
    team = Service(cluster, may=[*MOVER, "config_undo", "config_schema_set/secrets"])
    key = f"{team.path}/dsn"
    with team.client() as client:
        change = client.config_set(key, "first", secret=True)
        for schema in ({"secret": False}, None):
            with pytest.raises(tiebeam.Forbidden):
                client.exec("config_schema_set", {"path": key, "schema": schema})
        client.exec("config_undo", {"revision": change.revision})
    assert_marked(cluster, key)


@pytest.fixture
def stars(admin, path):
    """Fills a template with a path that has a wildcard, and with one that names a key."""
    admin.config_set(path, {"prod": {"port": 1}, "*.example.org": {"port": 2}})
    return lambda text: [
        text.replace("PATH", path).replace("STAR", f"{path}/{key}")
        for key in ("*", "*.example.org")
    ]


@pytest.mark.parametrize("name", SELECTIONS)
def test_a_star_is_refused_unless_a_key_has_it(cluster, shell, stars, name):
    wild, named = stars(SELECTIONS[name])
    before = revision(cluster)
    assert NO_WILDCARD in shell(wild, status=2)
    assert revision(cluster) == before
    said = shell(named)
    if name in ("export", "history", "log"):
        assert cluster.output("config_log", limit=1)[0]["job"] in said


@pytest.mark.parametrize("section", DEFINED_SELECTIONS)
def test_a_definition_refuses_a_star_unless_a_key_has_it(cluster, pipeline, stars, section):
    wild, named = map(json.loads, stars(json.dumps({section: DEFINED_SELECTIONS[section]})))
    for job in ("cluster_diff", "cluster_apply"):
        with pipeline.changes_nothing(), pytest.raises(tiebeam.TiebeamError, match="no wildcard"):
            cluster.output(job, definition=wild)
    pipeline.apply(named)
    pipeline.diff()


def test_rules_for_a_key_with_a_star_cover_only_that_key(cluster, admin, path):
    star, other = f"{path}/*", f"{path}/prod"
    admin.config_set(path, {"*": {"port": 1}, "prod": {"port": 2}})
    set_schema(cluster, star, PORT)
    admin.config_set(f"{star}/dsn", "first", secret=True)
    assert checks_port(cluster, star) and not checks_port(cluster, other)
    assert_marked(cluster, f"{star}/dsn")
    with Service(cluster, paths=[star]).client() as client:
        assert client.config_get(f"{star}/port") == 1
        with pytest.raises(tiebeam.Forbidden):
            client.config_get(other)


def test_an_answer_with_a_star_is_refused(cluster, shell, path):
    word = new_password()
    line = f"config set {path} '{{prod: {{dsn: {word}}}}}' --secret={path}/*/dsn"
    assert "without `*`" in shell(line, status=2)
    wait_for_record(cluster, cluster.client.config_set(path, 1).job_id)
    assert not files_with(cluster.nodes[0], word)


def test_a_move_takes_its_schemas_along_and_its_undo_brings_them_back(cluster, shell, marked):
    target = f"{new_path()}/wiki"
    cluster.client.config_set(f"{marked}/port", 81)
    set_schema(cluster, marked, PORT)
    before = revision(cluster)
    assert "warning" not in shell(f"config move {marked} {target} --yes")
    assert revision(cluster) == before + 1
    assert checks_port(cluster, target) and not checks_port(cluster, marked)
    shell("config undo last --yes")
    assert checks_port(cluster, marked) and not checks_port(cluster, target)
    assert revealed(cluster, marked) == {"port": 81, "dsn": "first"}
    assert_marked(cluster, f"{marked}/dsn")
    assert_marked(cluster, f"{target}/dsn")


def test_a_move_takes_along_a_deeper_schema_and_a_mark_without_a_value(cluster, admin, path):
    admin.config_set(f"{path}/web/port", 80)
    set_schema(cluster, f"{path}/web", PORT)
    set_schema(cluster, f"{path}/db/dsn", {"secret": True})
    move(admin, path, target := new_path()).check()
    assert checks_port(cluster, f"{target}/web")
    assert_marked(cluster, f"{target}/db/dsn")


def test_a_move_is_declined_if_its_schema_cannot_follow(cluster, admin):
    team = Service(cluster, may=MOVER)
    source, target = f"{team.path}/old", f"{team.path}/new"
    admin.config_set(source, {"port": 80})
    set_schema(cluster, source, PORT)
    with team.client() as client:
        by_holder = move(client, source, target)
    before = set_schema(cluster, target, {"type": "object"}).revision
    by_admin = move(admin, source, target)
    assert by_holder.name == by_admin.name == "DECLINED" and revision(cluster) == before
    assert "administrator" in by_holder.description and "different schemas" in by_admin.description


@pytest.mark.parametrize("below", ["", "/pw"])
def test_a_move_checks_a_secret_against_its_new_path(cluster, admin, path, below):
    source, target = f"{path}/stage", f"{path}/prod"
    set_schema(cluster, target, LIVE)
    before = admin.config_set(f"{source}/pw", "test_123", secret=True).revision
    ended = move(admin, source + below, target + below)
    assert ended.name == "DECLINED" and revision(cluster) == before
    assert f"{target}/pw" in ended.description and "test_123" not in ended.description
    admin.config_set(f"{source}/pw", "live_123")
    move(admin, source + below, target + below).check()
    assert revealed(cluster, target) == {"pw": "live_123"}


def test_a_holder_without_reveal_cannot_test_a_secret_by_a_move(cluster, admin):
    team = Service(cluster, may=MOVER)
    stage, prod, spare = (f"{team.path}/{name}/pw" for name in ("stage", "prod", "spare"))
    for name in ("prod", "spare"):
        set_schema(cluster, f"{team.path}/{name}", LIVE)
    answers = set()
    with team.client() as client:
        for word in ("test_123", "live_123"):
            admin.config_set(stage, word, secret=True)
            for dry_run in (True, False):
                ended = move(client, stage, prod, dry_run=dry_run)
                answers.add((ended.name, ended.description))
        [(outcome, why)] = answers
        assert outcome == "DECLINED" and "reveal" in why
        cluster.output("permit_issue", to=team.name, may=MOVER, paths=[stage], reveal=True)
        move(client, stage, prod).check()
        # The rules of these two paths are equal, so there is nothing to test.
        move(client, prod, spare).check()
    assert revealed(cluster, spare) == "live_123"


def test_a_reader_of_diffs_cannot_test_a_secret_by_a_schema(cluster, admin, path):
    checker = Service(cluster, may=["cluster_diff"], paths=["app"])
    params = {"definition": {"schemas": {path: LIVE}}}
    answers = []
    with checker.client() as client:
        for word in ("test_123", "live_123"):
            admin.config_set(f"{path}/pw", word, secret=True)
            answers.append(client.exec("cluster_diff", params).output)
    assert answers[0] == answers[1] and answers[0]["changes"]
