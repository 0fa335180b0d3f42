"""`config export` writes what `config import` reads."""

import json

import pytest

from lab.cluster import wait_for
from lab.seeds import dice
from values.vault import Vault, new_path

# `test_env_files.py` has the round trip of `env`, which cannot hold every value.
WHOLE_FORMATS = ["yaml", "json"]
# Each means something else to YAML, to a `.env` file or to the command line.
WORDS = [
    *["null", "~", "true", "No", "on", "007", "0x1F", "1e3", "1.0", ".inf", "1_000", "12:30"],
    *["2026-01-02", "<<", "=", "-", "?", "---", "...", "|"],
    *["", " ", "a: b", "a #b", "#", "- a", "[a]", "{a}", "*a", "&a", "!a", "%a", "@a", ">", "`"],
    *["'", '"', "\\", "\\n", "$A", "${A}", "{{ a }}", "{< a}", "export ", "a=b", "a,b", "a/b"],
    *["\n", "\r", "\r\n", "\t", "\x1b", "\x7f", "\x85", "\xa0", "\u2028", "\ufeff", "é", "😀"],
]
NAMES = ["A", "a", "http_proxy", "HTTP_PROXY", "db.url", "max-idle", "export", "7", "É", "_"]
NUMBERS = [0, -7, 2**53 + 1, 2**63 - 1, -(2**63), 1.0, -3.0, 0.1, 1e18, 1e-7, 1.5e300]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def text():
    return "".join(dice().choices(WORDS, k=dice().choice([1, 1, 2, 4])))


def key():
    # A name of the configuration has no control characters.
    return dice().choice([word for word in WORDS + NAMES if word and word.isprintable()])


def value(depth):
    match dice().randrange(6 if depth else 4):
        case 0:
            return dice().choice([None, True, False, {}, []])
        case 1:
            return dice().choice(NUMBERS)
        case 4:
            return [value(depth - 1) for _ in range(dice().randrange(4))]
        case 5:
            return {key(): value(depth - 1) for _ in range(dice().randrange(4))}
    return text()


def export(cluster, path, *flags, **options):
    return cluster.cli("config", "export", path, *flags, **options)


def round_trip(cluster, values, form, file):
    source, copy = new_path(), new_path()
    cluster.client.config_set(source, values)
    file.write_bytes(export(cluster, source, "--format", form).stdout.encode())
    cluster.cli("config", "import", file, "--path", copy, "--yes")
    # JSON tells 1.0 from 1, and true from 1.
    found, wanted = (
        json.dumps(it, sort_keys=True, indent=0) for it in (cluster.client.config_get(copy), values)
    )
    assert found == wanted, file.read_text()


@pytest.mark.parametrize("cases", [8, pytest.param(200, marks=pytest.mark.long)])
@pytest.mark.parametrize("form", WHOLE_FORMATS)
def test_an_export_and_an_import_give_the_same_values(cluster, tmp_path, form, cases):
    for _ in range(cases):
        values = {key(): value(3) for _ in range(50)}
        round_trip(cluster, values, form, tmp_path / f"values.{form}")


@pytest.mark.parametrize("form", WHOLE_FORMATS)
def test_each_awkward_text_comes_back(cluster, tmp_path, form):
    values = {f"K{number}": word for number, word in enumerate(WORDS)}
    round_trip(cluster, values, form, tmp_path / f"values.{form}")


@pytest.mark.parametrize("values", [{"A": "b: c"}, {"A": "b:", "C": "d"}])
def test_a_short_env_file_is_not_taken_for_yaml(cluster, tmp_path, values):
    round_trip(cluster, values, "env", tmp_path / "values.env")


@pytest.mark.parametrize("form", [*WHOLE_FORMATS, "env"])
def test_secrets_are_left_out_and_named(cluster, tmp_path, form):
    vault, copy, file = Vault(cluster), new_path(), tmp_path / f"values.{form}"
    ended = export(cluster, vault.path, "--format", form)
    assert vault.secret in ended.stderr and vault.first["pw"] not in ended.stderr
    file.write_text(ended.stdout)
    cluster.cli("config", "import", file, "--path", copy, "--yes")
    assert cluster.client.config_get(copy) == {"host": "db1"}


def test_a_nested_secret_is_left_out_too(cluster):
    root = new_path()
    vault = Vault(cluster, f"{root}/a~1b")
    ended = export(cluster, root, "--format", "json")
    assert json.loads(ended.stdout) == {"a/b": {"host": "db1"}} and vault.secret in ended.stderr


def test_reveal_needs_its_right_and_is_recorded(cluster):
    vault = Vault(cluster)
    cluster.user("ann", "exausers")
    permit = {"to": "ann", "may": ["config_get"], "paths": [vault.path]}
    assert export(cluster, vault.path, user="ann", check=False).returncode
    cluster.output("permit_issue", permit)
    export(cluster, vault.path, user="ann")
    denied = export(cluster, vault.path, "--reveal", user="ann", check=False)
    assert denied.returncode and not denied.stdout and "reveal" in denied.stderr
    cluster.output("permit_issue", permit, reveal=True)
    ended = export(cluster, vault.path, "--reveal", "--format", "json", user="ann")
    assert json.loads(ended.stdout) == vault.first and not ended.stderr
    wait_for("the record", lambda: "secret_read" in cluster.cli("history", "--by", "ann").stdout)
    assert vault.first["pw"] not in str(list(cluster.client.history()))


def test_each_value_that_env_cannot_hold_is_named(cluster):
    path = new_path()
    unfit = {"1st": "a", "ld": {"preload": "b"}, "EXPANDED": "it's $HOME"}
    cluster.client.config_set(path, unfit | {"fine": "$HOME", "fine_port": 80, "fine_flag": True})
    ended = export(cluster, path, "--format", "env", check=False)
    assert (ended.returncode, ended.stdout) == (1, "")
    assert all(f"{path}/{name}" in ended.stderr for name in unfit) and "fine" not in ended.stderr


def test_only_a_map_can_be_exported(cluster):
    vault = Vault(cluster)
    for path in (f"{vault.path}/host", vault.secret, f"{vault.path}/absent"):
        for flags in ([], ["--reveal"]):
            ended = export(cluster, path, *flags, check=False)
            assert (ended.returncode, ended.stdout) == (1, "") and path in ended.stderr
