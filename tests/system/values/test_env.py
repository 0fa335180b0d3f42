"""`tiebeam config env` gives a program its values as variables."""

import itertools
import json
import subprocess

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.folders import files_with
from lab.render import mark_secret
from lab.watchers import Service
from values.application import Application
from values.repeating import repeating


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def service(cluster):
    return Service(cluster)


@pytest.fixture
def app(service, tmp_path):
    return Application(service, tmp_path)


def test_keys_become_names_and_values_become_text(service, app):
    text = " $HOME 'a' \"b\" \\n\nc=ü "
    plain = {"text": text, "empty": "", "none": None, "on": True, "share": 1.0, "big": 2**53 + 1}
    service.set(plain | {"redis": {"max-idle": 5}, "db.url": "007", "hosts": ["a", {"b": None}]})
    variables = app.start()
    assert json.loads(variables["HOSTS"]) == ["a", {"b": None}]
    for key in ("text", "empty", "on", "share", "big", "db.url"):
        assert variables.pop(key) == variables[key.upper().replace(".", "_")]
    assert variables.pop("hosts") == variables.pop("HOSTS")
    assert variables == {
        "TEXT": text,
        "EMPTY": "",
        "ON": "true",
        "SHARE": "1.0",
        "BIG": "9007199254740993",
        "REDIS_MAX_IDLE": "5",
        "DB_URL": "007",
    }
    assert app.start("--prefix", "SHOP_")["SHOP_REDIS_MAX_IDLE"] == "5"


def test_keep_case_sets_only_the_keys_as_they_are(service, app):
    variables = {"http_proxy": "a", "HTTP_PROXY": "b", "db.Url": "c", "PORT": "80"}
    service.set(variables)
    assert app.start() == variables | {"DB_URL": "c"}
    assert app.start("--keep-case") == variables
    assert app.start("--keep-case", "--prefix", "X_") == {f"X_{k}": v for k, v in variables.items()}
    service.set({"LD_PRELOAD": "a"})
    assert "reserved" in app.refusal("--keep-case")


def test_later_paths_win_also_over_inherited_variables(service, app):
    service.set({"a": {"X": "a", "Y": "a", "Z": None}, "b": {"X": "b", "Y": None}})
    inherited = {"X": "old", "Y": "old", "Z": "old"}
    app.paths = [f"{service.path}/a", f"{service.path}/b"]
    assert app.start(**inherited) == {"X": "b", "Y": "old", "Z": "old"}
    app.paths.reverse()
    assert app.start(**inherited) == {"X": "a", "Y": "a", "Z": "old"}


def test_the_program_takes_over_the_process_and_nothing_else(service, app):
    service.set({"port": 80})
    script = (
        'echo $$ "$@"; cat; ls /proc/$$/fd; ulimit -Hc; grep -E "Sig(Ign|Blk)" /proc/self/status'
    )
    command = ["sh", "-c", f"{script}; exit 42", "sh", "-j", "--help", "--", "a: b", "-o", "json"]

    def run(argv):
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen(argv, env=app.environment, **streams)
        printed, _ = process.communicate("input\n", PATIENCE)
        return process.returncode, printed.removeprefix(str(process.pid))

    assert run(app.command_line("--cache", app.cache, command=command)) == run(command)


def test_a_missing_program_is_named(service, app):
    service.set({"port": 80})
    ended = app.run(command=["no-such-program"])
    assert ended.returncode != 0
    assert "no-such-program" in ended.stderr


@pytest.mark.parametrize(
    ("value", "flags", "words"),
    [
        ({"max-idle": 1, "max": {"idle": 2}}, [], ["max-idle", "max/idle", "MAX_IDLE"]),
        ({"port": 1, "Port": 2}, [], ["port", "Port"]),
        ({"path": "/usr/bin"}, [], ["PATH"]),
        ({"ld": {"library-path": "/usr/lib"}}, [], ["LD_LIBRARY_PATH"]),
        ({"tiebeam.user": "x"}, [], ["TIEBEAM_USER"]),
        ({"user": "x"}, ["--prefix", "TIEBEAM_"], ["TIEBEAM_"]),
        ({"blob": "a\0b"}, [], ["blob"]),
    ],
)
def test_a_value_that_cannot_be_a_variable_stops_the_start(service, app, value, flags, words):
    service.set(value)
    said = app.refusal(*flags)
    assert all(word in said for word in words), said


def test_a_name_that_only_resembles_a_reserved_one_is_set(service, app):
    service.set({"ldap": "a", "paths": "b", "log": {"path": "c"}})
    assert app.start() == {"LDAP": "a", "ldap": "a", "PATHS": "b", "paths": "b", "LOG_PATH": "c"}
    service.set({"path": "d"})
    assert app.start("--prefix", "SHOP_") == {"SHOP_PATH": "d", "SHOP_path": "d"}


def test_an_absent_or_forbidden_path_stops_the_start(service, app):
    service.set({"port": 80})
    for path, status in [(f"{service.path}/absent", 1), ("app/other", 3)]:
        app.paths = [service.path, path]
        assert path in app.refusal(status=status)


def test_a_secret_needs_the_right_to_reveal_and_reaches_no_file(cluster, tmp_path):
    app = Application(service := Service(cluster), tmp_path)
    mark_secret(cluster, f"{service.path}/password")
    service.set({"password": "only-for-the-shop"})
    assert "reveal" in app.refusal(status=3)
    rights = {"may": ["config_get"], "paths": [service.path], "reveal": True}
    cluster.output("permit_issue", rights, to=service.name)
    assert app.start() == dict.fromkeys(["PASSWORD", "password"], "only-for-the-shop")
    assert not files_with(app, "only-for-the-shop")


@pytest.mark.long
def test_all_paths_are_of_one_revision(cluster, service, app):
    app.paths = a, b = f"{service.path}/a", f"{service.path}/b"
    service.set({"a": {"a": 0}, "b": {"b": 0}})
    numbers, seen = itertools.count(1), set()

    def change():
        number = next(numbers)
        cluster.client.config_change(set={a: {"a": number}, b: {"b": number}})

    def look():
        variables = app.start()
        assert variables["A"] == variables["B"]
        seen.add(variables["A"])
        return len(seen) == 30

    with repeating([change]):
        wait_for("30 revisions", look, pause=0)
