"""What somebody types is what is stored, or it is refused. An empty variable widens no command."""

import collections
import json
import shlex
import subprocess

import pytest
import tiebeam

from as_code.pipeline import RARELY, Pipeline
from lab.cluster import PATIENCE, program
from lab.plugins import install, open_cluster
from lab.seeds import dice
from lab.shell import Shell
from values.vault import new_path, revealed, revision

STORED = {
    "8080": 8080,
    "-7": -7,
    "0.5": 0.5,
    "1.0": 1.0,
    "true": True,
    "True": True,
    '{"price": 1.50}': {"price": 1.5},
    "null": None,
    "": "",
    "1e3": "1e3",
    "089": "089",
    "1.2.3": "1.2.3",
    "a: b #c": "a: b #c",
    '"1.10"': "1.10",
    "'no'": "no",
    "[1, '010', false]": [1, "010", False],
}
# Each word, with what its refusal offers beside quotes.
REFUSED = {
    "01234": "a plain number",
    "1.10": "a plain number",
    "0.50": "a plain number",
    "0x1F": "a plain number",
    "+4930123": "a plain number",
    "12345_54321": "a plain number",
    "NO": "true or false",
    "on": "true or false",
    "~": "null",
    "[a, 1.10]": "a plain number",
    "{a: {b: off}}": "true or false",
}
DIGIT_PARTS = ["0", "1", "7", "10", "25", ".", "-"]
NUMBER_PARTS = ["0", "0", "1", "7", "9", "10", ".", ".", "_", "-", "+", "e", "0x", "0o", "0b", ":"]
OTHER_PARTS = [
    *["no", "NO", "yes", "On", "off", "y", "true", "False", "null", "Null", "~", ".inf", ".NaN"],
    *[" ", "\t", "\n", "#", " #", ": ", ",", "=", "&", "*", "!", "|", ">", "%", "@", "`", "$", "?"],
    *["\\", "'", '"', "]", "}", "---", "<<", "2027-01-02", "é", "😀"],
]
# The content of a file, and the value that it gives.
FILES = {
    "bare": (b"0123", "0123"),
    "lf": (b"0123\n", "0123"),
    "crlf": (b"0123\r\n", "0123"),
    "blanks": (b" a b \n", " a b "),
    "bom": ("é1\r\n".encode("utf-8-sig"), "é1"),
    "utf_16": ("é1\r\n".encode("utf-16"), "é1"),
    "cr": (b"0123\r", "0123"),
    "blank_lines": (b"0123\n \n\n", "0123"),
    "two_bom_lines": ("é\n1\n".encode("utf-8-sig"), "é\n1\n"),
    "two_utf_16_lines": ("é\n1\n".encode("utf-16"), "é\n1\n"),
    "two_lines": (b"one\ntwo\n", "one\ntwo\n"),
    "two_crlf_lines": (b"one\r\ntwo\r\n", "one\r\ntwo\r\n"),
}
# PATH has a value and a schema. Each line has the name that its refusal must give.
BLANKS = {
    "command run argv: '[/bin/true]' nodes:": "nodes",
    "command run nodes: argv: '[/bin/true]'": "nodes",
    "command run -a '{argv: [/bin/true], nodes: }'": "nodes",
    "permit issue admin --may config_get --paths PATH ttl_s:": "ttl_s",
    "config_set PATH/port --value 2 expect_revision:": "expect_revision",
    "config_schema_set PATH schema:": "schema",
    f"schedule add s '{RARELY}' command_run --params '{{argv: [/bin/true], nodes: }}'": "nodes",
    "config rollback REVISION '' --yes": "PATH",
    "config_rollback REVISION --path ''": "path",
}
DOUBTFUL = "version: 1.10\nport: 8080\nmode: 0644\nlimits:\n  size: 1_000\n"
ORDINARY = "\ufeff# A shop\r\ndebug: yes  # for now\r\nratio: 1.0\r\nzip: '01234'\r\nunset:\r\n"
ORDINARY_VALUES = {"debug": True, "ratio": 1.0, "zip": "01234", "unset": None}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), size=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def pipeline(cluster):
    return Pipeline(cluster)


@pytest.fixture
def shell(pipeline):
    return Shell(pipeline.environment)


@pytest.fixture
def path():
    return new_path()


def assert_stored(cluster, path, value):
    """JSON tells 1.0 from 1, and true from 1."""
    found = cluster.client.config_get(path)
    assert json.dumps(found, sort_keys=True) == json.dumps(value, sort_keys=True)


@pytest.mark.parametrize("word", STORED)
def test_a_word_with_one_meaning_is_stored(cluster, shell, path, word):
    assert "warning" not in shell(f"config set {path} {shlex.quote(word)}")
    assert_stored(cluster, path, STORED[word])


@pytest.mark.parametrize("word", REFUSED)
def test_a_word_that_would_change_is_refused_with_both_ways_out(cluster, shell, path, word):
    before, line = revision(cluster), f"config set {path} {shlex.quote(word)}"
    said = shell(line, status=2)
    assert f"write {REFUSED[word]}" in said and "--string" in said
    assert REFUSED[word] in shell(f"config_set {path} --value {shlex.quote(word)}", status=2)
    assert revision(cluster) == before
    shell(f"{line} --string")
    assert_stored(cluster, path, word)


@pytest.mark.parametrize("word", ['"quoted"', "'open", "{< absent}", "8080", " a "])
def test_string_takes_a_word_literally(cluster, shell, path, word):
    for key, flags in {"clear": "--string", "sealed": "--string --secret"}.items():
        shell(f"config set {path}/{key} {shlex.quote(word)} {flags}")
    assert revealed(cluster, path) == {"clear": word, "sealed": word}


@pytest.mark.parametrize("word", ["0123456", "4711", "1.10", "NO", "null", "1e3", "[a"])
def test_a_secret_is_always_a_string(cluster, shell, path, word):
    for key, typed in {"bare": word, "quoted": f'"{word}"'}.items():
        assert "warning" not in shell(f"config set {path}/{key} {shlex.quote(typed)} --secret")
        assert list(cluster.client.config_get(f"{path}/{key}")) == ["secret"]
    assert revealed(cluster, path) == {"bare": word, "quoted": word}


@pytest.mark.parametrize("word", ["012345", "{pin: 012345}", "1234567890" * 3])
def test_a_refusal_does_not_print_a_secret(cluster, shell, path, word):
    cluster.client.config_set(path, "first", secret=True)
    for command in (f"config set {path}-new", f"config_set --path {path} --value"):
        said = shell(f"{command} {shlex.quote(word)}", status=2)
        assert "quotes" in said and "12345" not in said and "5349" not in said
    assert revealed(cluster, path) == "first"


def test_a_word_at_a_marked_path_takes_the_secrets_type(cluster, shell, path):
    admin, fresh, typed = cluster.client, f"{path}/fresh", f"{path}/typed"
    cluster.output("config_schema_set", path=path, secrets=[fresh])
    for word in ("null", "123456", "012345", "[x]", "{a: 1}", "true", "[a"):
        shell(f"config set {fresh} '{word}'")
        assert revealed(cluster, fresh) == word
    for stored, word, expected in [(1, "2", 2), (1, "null", "null"), ({}, "{a: 1}", {"a": 1})]:
        admin.config_set(typed, stored, secret=True)
        shell(f"config set {typed} '{word}'")
        assert revealed(cluster, typed) == expected
    cluster.output(
        "config_schema_set", path=f"{path}/pin", schema={"secret": True, "type": "integer"}
    )
    shell(f"config set {path}/pin 4711")
    assert revealed(cluster, f"{path}/pin") == 4711


def test_an_empty_secret_needs_quotes(cluster, shell, path, tmp_path):
    (empty := tmp_path / "empty").write_text("\n")
    shell(f"config set {path} first --secret")
    for word in ("''", f"'{{< {empty}}}'"):
        assert "empty" in shell(f"config set {path} {word} --secret", status=2)
    assert revealed(cluster, path) == "first"
    shell(f"""config set {path} '""' --secret""")
    assert revealed(cluster, path) == ""


@pytest.mark.parametrize("name", FILES)
def test_only_a_file_of_one_line_loses_its_line_end(cluster, shell, path, tmp_path, name):
    content, value = FILES[name]
    (file := tmp_path / name).write_bytes(content)
    shell(f"config set {path}/clear '{{< {file}}}'")
    shell(f"config set {path}/sealed '{{< {file}}}' --secret")
    assert revealed(cluster, path) == {"clear": value, "sealed": value}


def test_a_file_that_is_no_text_is_refused(shell, path, tmp_path):
    (file := tmp_path / "latin").write_bytes("Grüße\n".encode("latin-1"))
    assert "save the file as UTF-8" in shell(f"config set {path} '{{< {file}}}' --secret", 2)


def test_a_float_in_a_secret_stays_a_float(cluster, path):
    engines = [{"timeout": 4.0, "retries": 4}]
    cluster.client.config_set(path, engines, secret=True)
    assert json.dumps(revealed(cluster, path)) == '[{"retries": 4, "timeout": 4.0}]'
    again = cluster.client.config_set(path, [{"timeout": 4, "retries": 4}])
    assert not cluster.client.info(again.job_id).get("change")


def test_the_job_also_drops_the_line_end(cluster, shell, path, tmp_path):
    (file := tmp_path / "word").write_text("word\n")
    shell(f"config_set path: {path} value: '{{< {file}}}' secrets: '[{path}]'")
    assert revealed(cluster, path) == "word"


def test_an_empty_word_replaces_no_secret(cluster, shell, path):
    cluster.client.config_set(f"{path}/sealed", "word", secret=True)
    assert "the secret is empty" in shell(f"config set {path}/sealed ''", 2)
    shell(f"config set {path}/clear ''")
    assert revealed(cluster, path) == {"clear": "", "sealed": "word"}


def test_a_flag_after_two_dashes_is_no_part_of_the_value(cluster, shell, path):
    assert "put the flags before" in shell(f"config set {path} -- -Xk9z --secret", 2)
    shell(f"config set {path} -- -v --fast")
    assert revealed(cluster, path) == "-v --fast"


def test_a_schema_cannot_spell_a_secret_out(shell, path):
    schema = "'{properties: {pw: {secret: true, default: %s}}}'"
    line = f"config_schema_set path: {path} schema: {schema}"
    assert "a schema is stored in clear" in shell(line % "hunter2", 2)
    shell(line % '""')


def random_words(count):
    """Quoted words and `False` are YAML on purpose, and null sets no variable."""
    words = {}
    while len(words) < count:
        parts = dice().choice([DIGIT_PARTS, NUMBER_PARTS, OTHER_PARTS, NUMBER_PARTS + OTHER_PARTS])
        word = "".join(dice().choices(parts, k=dice().randint(1, 4)))
        if not word.lstrip().startswith(("'", '"')) and word not in ("null", "False"):
            words[word] = None
    return list(words)


@pytest.mark.long
def test_a_typed_word_reaches_the_program_as_it_was_typed_or_is_refused(cluster, pipeline, path):
    def run(*words):
        options = {"env": pipeline.environment, "capture_output": True, "timeout": PATIENCE}
        return subprocess.run([program("tiebeam"), "config", *words], input=b"", **options)

    typed, counts = {}, collections.Counter()
    for number, word in enumerate(random_words(250)):
        key = f"W{number}"
        ended = run("set", f"{path}/{key}", "--", word)
        if ended.returncode:
            assert ended.returncode == 2 and b"--string" in ended.stderr, (word, ended.stderr)
            counts["refused"] += 1
        else:
            typed[f"TYPED_{key}"] = word
    printed = run("env", path, "--prefix", "TYPED_", "--", "/usr/bin/env", "-0").stdout.decode()
    variables = (it.split("=", 1) for it in printed.split("\0") if it.startswith("TYPED_"))
    assert dict(variables) == typed
    stored = cluster.client.config_get(path).values()
    counts.update("strings" if isinstance(value, str) else "other values" for value in stored)
    print(f"words: {dict(counts)}")
    assert len(counts) == 3 and min(counts.values()) >= 5


@pytest.mark.parametrize(("word", "value"), [("'{port: 2}'", {"port": 2}), ("5", 5)])
def test_a_terminal_asks_before_keys_are_removed(cluster, shell, path, word, value):
    terminal, old = Shell(shell.variables, terminal=True), {"host": "db1", "port": 1}
    cluster.client.config_set(path, old)
    said = terminal(f"config set {path} {word}", typed="n\n", status=1)
    assert "db1" in said.partition("Remove these keys?")[0] and "nothing was changed" in said
    assert_stored(cluster, path, old)
    terminal(f"config set {path} {word}", typed="y\n")
    assert_stored(cluster, path, value)


def test_a_terminal_does_not_ask_if_all_keys_stay(cluster, shell, path):
    terminal = Shell(shell.variables, terminal=True)
    cluster.client.config_set(path, {"port": 1})
    terminal(f"config set {path} '{{port: 2, host: db1}}'", typed="n\n")
    for word in ("first", "second"):
        terminal(f"config set {path}/pw {word} --secret", typed="n\n")
    assert revealed(cluster, path) == {"port": 2, "host": "db1", "pw": "second"}


def test_a_script_needs_yes_only_for_a_plain_value_over_a_map(cluster, shell, path):
    cluster.client.config_set(path, {"host": "db1", "port": 1})
    shell(f"config set {path} '{{port: 2}}'")
    for word in ("5", "null", "'[a]'", "word --secret"):
        assert "--yes" in shell(f"config set {path} {word}", status=2)
    shell(f"config set {path} 5 --dry-run")
    assert_stored(cluster, path, {"port": 2})
    shell(f"config set {path} 5 --yes")
    assert_stored(cluster, path, 5)


@pytest.mark.parametrize("line", BLANKS)
def test_a_blank_parameter_runs_nothing(cluster, pipeline, shell, path, line):
    earlier = cluster.client.config_set(f"{path}/port", 1).revision
    cluster.output("config_schema_set", path=path, schema={"type": "object"})
    with pipeline.changes_nothing():
        said = shell(line.replace("PATH", path).replace("REVISION", str(earlier)), status=2)
    assert f"`{BLANKS[line]}` has no value" in said or f"[{BLANKS[line]}]" in said


def test_null_still_means_the_default(shell):
    assert "has-run" in shell("command run argv: '[/bin/sh, -c, echo has-run]' nodes: null")


@pytest.fixture(scope="module")
def echo(cluster):
    """The job `echo_params`. Each call returns the parameters of its newest run."""
    file = cluster.exchange / "input"
    params = [{"name": "title"}, {"name": "body", "type": "text", "optional": True}]
    params += [{"name": "word", "secret": True, "optional": True}]
    job = {"script": f"cat >{file}", "kind": "act", "once": True, "params": params}
    install(cluster, "echo", params=job | {"writes": [str(cluster.exchange)]})
    return lambda: json.loads(file.read_text())["params"]


@pytest.mark.parametrize(
    "word", ["'quoted'", "'open", '"Blue" #2', "[prod] deploy", '{"id": 7}', "1.10", "null", "a  b"]
)
def test_a_string_parameter_gets_a_flag_or_a_bare_word_unchanged(shell, echo, word):
    typed = shlex.quote(word)
    shell(f"echo params --title {typed} --body {typed} --word {typed}")
    assert echo() == {"title": word, "body": word, "word": word}
    # Without a flag, a map is ConfD's notation for all parameters.
    if word.startswith("{"):
        assert 'no parameter "id"' in shell(f"echo params {typed}", status=2)
    else:
        shell(f"echo params {typed}")
        assert echo() == {"title": word}


def test_a_string_parameter_still_takes_a_file_and_yaml_after_its_name(shell, echo, tmp_path):
    (file := tmp_path / "body").write_text("one\ntwo\n")
    shell(f"""echo params --body '{{< {file}}}' title: '"a: b"'""")
    assert echo() == {"title": "a: b", "body": "one\ntwo\n"}


def as_definition(path, text):
    """The text, two lines further down."""
    lines = text.removeprefix("\ufeff").splitlines(keepends=True)
    return f"values:\n  {path}:\n" + "".join(f"    {line}" for line in lines)


def test_all_doubtful_numbers_of_a_file_are_named_at_once(pipeline, shell, path, tmp_path):
    (file := tmp_path / "shop.yaml").write_text(DOUBTFUL)
    definition = as_definition(path, DOUBTFUL) + f"  {path}b: 0.50\n"
    with pipeline.changes_nothing():
        for flag in ("--yes", "--dry-run"):
            said = shell(f"config import {file} --path {path} {flag}", status=2)
            assert "line 1 (version), line 3 (mode), line 5 (size)." in said
        for command in (pipeline.diff, pipeline.apply):
            said = command(definition, status=2)
            assert f"line 3 (version), line 5 (mode), line 7 (size), line 8 ({path}b)." in said


def test_an_ordinary_yaml_file_goes_in(cluster, pipeline, shell, path, tmp_path):
    (file := tmp_path / "shop.yaml").write_bytes(ORDINARY.encode())
    assert "warning" not in shell(f"config import {file} --path {path}/file --yes")
    assert "warning" not in pipeline.apply("\ufeff" + as_definition(f"{path}/code", ORDINARY))
    assert_stored(cluster, path, {"file": ORDINARY_VALUES, "code": ORDINARY_VALUES})


def test_the_console_reads_a_word_as_the_command_line_does(cluster):
    def read(*arguments):
        return cluster.client.call("console_value", list(arguments))

    for word, value in STORED.items():
        assert json.dumps(read(word)["value"]) == json.dumps(value), word
    for word, spelling in REFUSED.items():
        with pytest.raises(tiebeam.InvalidArguments, match=f"write {spelling}"):
            read(word)
    assert read("{rack: 010, port: 8}", ["/rack"])["value"] == {"rack": "010", "port": 8}


@pytest.fixture(params=["TIEBEAM_TOKEN_FILE", "TIEBEAM_PASSWORD_FILE", "TIEBEAM_USER"])
def without_url(request, cluster, pipeline, tmp_path):
    """The variables of a pipeline on a node, with a part of a login and no URL."""
    login = (cluster.cli_environment() | pipeline.environment)[request.param]
    on_node = {"HOME": str(tmp_path), "TIEBEAM_SOCKET": str(cluster.nodes[0].socket)}
    return on_node | {"XDG_CONFIG_HOME": str(tmp_path), request.param: login}


def test_a_login_without_a_url_does_not_fall_back_to_the_socket(cluster, path, without_url):
    shell, before = Shell(without_url), revision(cluster)
    for line in (f"config set {path} 1", f"config env {path} -- /bin/true", "whoami"):
        assert "TIEBEAM_URL" in shell(line, status=2)
    assert revision(cluster) == before
    said = shell(f"whoami --socket {cluster.nodes[0].socket}")
    assert "root" in said and "warning" not in said


def test_the_flag_socket_refuses_the_flag_of_a_token(cluster, pipeline, tmp_path):
    token, shell = pipeline.environment["TIEBEAM_TOKEN_FILE"], Shell({"HOME": str(tmp_path)})
    said = shell(f"whoami --socket {cluster.nodes[0].socket} --token-file {token}", status=2)
    assert "--url" in said


def test_python_refuses_a_login_without_a_url(monkeypatch, without_url):
    for name in ("TIEBEAM_URL", "TIEBEAM_DEV", "TIEBEAM_CLUSTER"):
        monkeypatch.delenv(name, raising=False)
    for name, value in without_url.items():
        monkeypatch.setenv(name, value)
    *_, login = without_url
    with pytest.raises(ValueError, match=f"{login} needs TIEBEAM_URL"):
        tiebeam.Client()
    monkeypatch.delenv(login)
    with tiebeam.Client() as client:
        assert client.info(client.exec("node_list").job_id)["user"] == "root"
