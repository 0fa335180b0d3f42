"""A program gets from an import or an export what its own reader would have got from the file."""

import base64
import json
import re
import subprocess

import dotenv
import pytest

from as_code.pipeline import token_environment
from lab.cluster import PATIENCE, program
from lab.folders import files_with
from lab.records import wait_for_record
from lab.seeds import dice
from values.vault import mark, new_password, new_path, revealed, revision

# What follows `IT=`, after lines that set NAME to `shop` and EMPTY to nothing.
EXPANDED = {
    '"${NAME}"': "shop",
    "${NAME}/$NAME/log": "shop/shop/log",
    "${NAME:-x} ${EMPTY:-y} ${UNSET:-z}": "shop y z",
    "'${NAME} $NAME'": "${NAME} $NAME",
    r'"pa\$\$NAME \${NAME}"': "pa$$NAME ${NAME}",
    "pa$word$": "pa$word$",
    "'$HOME'": "$HOME",
    r'"C:\apps\bin\files\v1"': r"C:\apps\bin\files\v1",
    r'"a\tb\nc \"d\" \\"': 'a\tb\nc "d" \\',
    "01234 # a comment": "01234",
}
# The guess knows neither DSN nor LINK.
TAKING_IN = "{key}={word}\nHOST=db\nDSN=${{{key}}}@$HOST\nLINK=to $DSN\nNEAR=${{HOST}}2\n"
# A reader that runs a part of a value leaves the file `ran`.
PARTS = [
    *["a", "Z9", "é", "😀", " ", "\t", "\n", "\r", "#", " #", "=", "?", "%", "~", ":", ",", "*"],
    *["'", "'", '"', '"', "\\", "\\", "\\\\", "\\n", "!", "&", "|", "(", "{", "}", "export "],
    *["$", "$SET", "${SET}", "${SET:-a}", "`", "`>ran`", "$(>ran)", ";>ran", "\n>ran\n"],
]
# Each key with the name of its variable.
ODD_NAMES = {"a.b": "A_B", "max-idle": "MAX_IDLE", "Éa": "_A", "c d": "C_D", "e=f": "E_F"}
ODD_NAMES |= {">ran": "_RAN", "1st": None}
EXPORTS = {
    "URL": ("x://h/d?sslmode=require", "x://h/d?sslmode=require", "x://h/d?sslmode=require"),
    "BASE64": ("YQ==", "YQ==", "YQ=="),
    "PORT": (9090, "9090", "9090"),
    "RATIO": (0.5, "0.5", "0.5"),
    "DEBUG": (True, "true", "true"),
    "WORDS": (r"a\b $c9", r"'a\b $c9'", r"a\b $c9"),
    "QUOTES": ('it\'s "so"', r'''"it's \"so\""''', 'it\'s "so"'),
}


def encoded(text):
    return base64.b64encode(text.encode()).decode()


ETCD = {"header": {"cluster_id": 1}, "kvs": [{"key": encoded("db/host"), "value": encoded("db1")}]}
# YAML would read each of them as another map.
OWN_FORMATS = {
    "shop.properties": ("zip: 01234\n", {"zip": "01234"}),
    "shop.env": ("GREETING=Hello: world\n", {"GREETING": "Hello: world"}),
    "export.json": (json.dumps(ETCD), {"db": {"host": "db1"}}),
}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    cluster.variables = token_environment(cluster)
    return cluster


class Case:
    """A path of one test, and the commands for it."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.path = cluster, folder, new_path()

    def run(self, *words, status=0):
        """Returns both outputs, with their carriage returns."""
        options = {"env": self.cluster.variables, "capture_output": True, "timeout": PATIENCE}
        ended = subprocess.run([program("tiebeam"), *words], input=b"", **options)
        assert status in (None, ended.returncode), ended.stderr.decode()
        return ended.stdout.decode(), ended.stderr.decode()

    def load(self, text, *flags, name="shop.env", status=0):
        (file := self.folder / name).write_bytes(text.encode())
        words = ["config", "import", file, "--path", self.path, "--yes", *flags]
        return "".join(self.run(*words, status=status))

    def export(self, form, status=0):
        return self.run("config", "export", self.path, "--format", form, status=status)

    def variables(self, *flags):
        printed, _ = self.run("config", "env", self.path, *flags, "--", "/usr/bin/env", "-0")
        return dict(variables_in(printed).items() - self.cluster.variables.items())

    def stored(self):
        return self.cluster.client.config_get(self.path, default=None)

    def refused_keys(self, said):
        listed = re.search("cannot hold (.*)", said)[1].split(", ")
        return {it.removeprefix(f"{self.path}/") for it in listed}


@pytest.fixture
def case(cluster, tmp_path):
    return Case(cluster, tmp_path)


def variables_in(printed):
    return dict(it.split("=", 1) for it in printed.split("\0") if it)


@pytest.mark.parametrize("written", EXPANDED)
def test_a_dollar_refers_to_the_earlier_lines(case, written):
    assert "warning" not in case.load(f"\ufeff# A shop\r\nNAME=shop\r\nEMPTY=\r\nIT={written}\r\n")
    assert case.variables() == {"NAME": "shop", "EMPTY": "", "IT": EXPANDED[written]}


def test_each_name_that_no_earlier_line_sets_is_refused(case):
    said = case.load('A=${HOME}\nFINE=1\nB="${LATER}"\nLATER=1\n', status=2)
    assert "A in line 1" in said and "B in line 3" in said and "single quotes" in said
    assert "FINE" not in said and case.stored() is None


def test_a_wrapped_token_is_recorded_nowhere_and_an_export_line_erases_nothing(cluster, case):
    said = case.load(f"PORT=80\nAPI_TOKEN=\n{(word := new_password())}\n", "--secret", status=2)
    assert "line 3" in said and word not in said and case.stored() is None
    assert_nowhere(case, word)
    cluster.client.config_set(f"{case.path}/HOME_DIR", "/srv")
    case.load("PORT=80\nexport HOME_DIR\n")
    assert case.stored() == {"PORT": "80", "HOME_DIR": "/srv"}


def assert_nowhere(case, word):
    """Only an export reads the compressed history."""
    cluster, witness = case.cluster, new_password()
    wait_for_record(cluster, cluster.client.config_set("app/witness", witness).job_id)
    exported, _ = case.run("history", "export")
    assert witness in exported and word not in exported
    assert not files_with(cluster.nodes[0], word)


@pytest.mark.parametrize("source", ["guessed", "named", "marked", "unchanged", "replaced"])
def test_a_value_that_takes_in_a_secret_becomes_one(cluster, case, source):
    key, word = "DB_PASSWORD" if source == "guessed" else "WORD", new_password()
    at = f"{case.path}/{key}"
    if source == "marked":
        mark(cluster, at)
    if stored := {"unchanged": word, "replaced": "older"}.get(source):
        cluster.client.config_set(at, stored, secret=True)
    flags = {"guessed": ["--secret"], "named": [f"--secret={at}"]}.get(source, [])
    text, before = TAKING_IN.format(key=key, word=word), revision(cluster)
    said = case.load(text, *flags, "--dry-run") + case.load(text, *flags) + case.load(text)
    assert revision(cluster) == before + 1 and word not in said
    clear = {"HOST": "db", "NEAR": "db2"}
    assert {name: it for name, it in case.stored().items() if isinstance(it, str)} == clear
    taken = {key: word, "DSN": f"{word}@db", "LINK": f"to {word}@db"}
    assert revealed(cluster, case.path) == clear | taken
    assert_nowhere(case, word)


def test_a_secret_without_an_answer_is_recorded_in_no_other_value(case):
    text = TAKING_IN.format(key="DB_PASSWORD", word=(word := new_password()))
    assert "--secret" in case.load(text, status=2) and case.stored() is None
    assert_nowhere(case, word)


def test_a_key_directly_below_the_path_is_set_under_both_names(cluster, case):
    own = {"https_proxy": "a", "no_proxy": "b", "NO_PROXY": "c"}
    cluster.client.config_set(case.path, own | {"redis": {"max-idle": 3}})
    assert case.variables() == own | {"HTTPS_PROXY": "a", "REDIS_MAX_IDLE": "3"}
    assert case.variables("--keep-case") == own | {"redis_max-idle": "3"}


def read_by_sh(file):
    argv = ["/bin/sh", "-c", 'set -a; . "$0"; exec /usr/bin/env -0', file]
    options = {"env": {"SET": "outside"}, "cwd": file.parent, "timeout": PATIENCE}
    ended = subprocess.run(argv, capture_output=True, input=b"", check=True, **options)
    assert not ended.stderr
    found = variables_in(ended.stdout.decode())
    return {name: found[name] for name in found.keys() - {"SET", "PWD", "SHLVL", "_"}}


def with_folder(values):
    nested = {key: value for key, value in values.items() if "/" not in key}
    below = {key.partition("/")[2]: value for key, value in values.items() if "/" in key}
    return nested | {"in-db": below}


def test_sh_and_python_dotenv_get_an_exported_value_or_its_key_is_refused(cluster, case):
    def text():
        return "".join(dice().choices(PARTS, k=dice().randint(0, 5)))

    values = {f"K{number}": text() for number in range(1500)} | dict.fromkeys(ODD_NAMES, "a")
    values |= {f"in-db/k.{number}": text() for number in range(500)}
    names = ODD_NAMES | {f"in-db/k.{number}": f"IN_DB_K_{number}" for number in range(500)}
    cluster.client.config_set(case.path, with_folder(values), secret=False)
    printed, said = case.export("env", status=1)
    refused = case.refused_keys(said)
    assert not printed and {"1st"} <= refused <= values.keys()
    kept = {key: value for key, value in values.items() if key not in refused}
    cluster.client.config_set(case.path, with_folder(kept) | {"UNSET": None})
    kept = {names.get(key, key): value for key, value in kept.items()}
    assert kept.items() <= case.variables().items()
    printed, said = case.export("env")
    (file := case.folder / "values.env").write_bytes(printed.encode())
    assert read_by_sh(file) == kept and not said
    assert not (case.folder / "ran").exists()
    assert dotenv.dotenv_values(file) == kept
    copy = Case(cluster, case.folder)
    copy.load(printed, "--plain")
    assert copy.stored() == kept
    print(f"values: {len(kept)} equal in sh, python-dotenv and an import, {len(refused)} refused")
    # Only these letters can be a cause.
    assert all(re.search(r"[$`\\\r]", values[key]) for key in refused - {"1st"})
    assert len(kept) > 2 * len(refused)


@pytest.mark.parametrize(("form", "column"), [("env", 1), ("docker", 2)])
def test_an_export_has_numbers_and_only_the_quotes_that_it_needs(cluster, case, form, column):
    values = {key: row[0] for key, row in EXPORTS.items()}
    cluster.client.config_set(case.path, values | {"UNSET": None})
    lines = "".join(f"{key}={row[column]}\n" for key, row in sorted(EXPORTS.items()))
    assert case.export(form) == (lines, "")


@pytest.mark.parametrize(
    ("form", "refused"), [("env", {"RUNS", "A_B", "a/b"}), ("docker", {"LINES", "A_B", "a/b"})]
)
def test_an_export_names_all_that_its_format_cannot_hold(cluster, case, form, refused):
    values = {"FINE": "a", "LINES": "one\ntwo", "RUNS": "it's `true`", "A_B": 1, "a": {"b": 2}}
    cluster.client.config_set(case.path, values)
    printed, said = case.export(form, status=1)
    assert not printed and case.refused_keys(said) == refused and "--format json" in said


def test_skip_leaves_out_a_consul_key_that_has_a_value_and_keys_below_it(case):
    keys = {"mysql/main": "db1:3306", "mysql/main/host": "db1", "mysql/main/port": "3306"}
    text = json.dumps([{"key": key, "flags": 0, "value": encoded(keys[key])} for key in keys])
    said = case.load(text, name="export.json", status=2)
    assert "--skip" in said and "mysql/main " in said and case.stored() is None
    case.load(text, "--skip", "mysql/main", name="export.json")
    assert case.stored() == {"mysql": {"main": {"host": "db1", "port": "3306"}}}


def test_a_document_without_content_is_not_offered(case):
    text, file = "a: 1\n---\nb: 2\n---\n# Your own settings\n", {"name": "application.yml"}
    assert "--document: 1, 2\n" in case.load(text, status=2, **file)
    said = case.load(text, "--document", "3", status=2, **file)
    assert "document 3 is empty" in said and "--format" not in said
    case.load(text, "--document", "2", **file)
    case.load("c: 3\n---\n# Your own settings\n", **file)
    assert case.stored() == {"b": 2, "c": 3}


@pytest.mark.parametrize("name", OWN_FORMATS)
def test_a_file_is_read_in_its_own_format(case, name):
    text, values = OWN_FORMATS[name]
    assert "warning" not in case.load(text, name=name)
    assert case.stored() == values


def test_the_flag_format_wins_over_a_name(case):
    case.load("db: {port: 80}\n", "--format", "yaml", name="shop.env")
    assert case.stored() == {"db": {"port": 80}}
