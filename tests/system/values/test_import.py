"""`config import` with the files of other tools, and `config keys`."""

import base64
import itertools
import json
import re
import resource
from pathlib import Path

import pytest
import tiebeam

from lab.approvals import Rule, grant, plan_in
from lab.cluster import wait_for
from lab.folders import files_with
from lab.records import wait_for_record
from lab.shell import Shell
from lab.templates import open_cluster
from values.own_readers import READERS, real_files

NUMBERS = itertools.count()


def encode(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.encode()).decode()


def consul(pairs, flags=0):
    entries = [{"key": key, "flags": flags, "value": encode(it)} for key, it in pairs.items()]
    return json.dumps(entries, indent="\t")


def etcd(pairs, more=False, **fields):
    """etcdctl leaves an empty value out."""
    entries = [
        {"key": encode(f"/{key}")} | ({"value": encode(value)} if value else {}) | fields
        for key, value in pairs.items()
    ]
    return json.dumps({"header": {"cluster_id": 7}, "kvs": entries, "more": more})


def assignments(pairs):
    return "".join(f'{key}="{value}"\n' for key, value in pairs.items())


ENV = r"""# The shop's settings
export PORT=080 # http
URL = ${HOST:-db}:$PORT/a#b
EMPTY= # nothing
RAW='a\n # b'
TEXT="é\t\"
b"
"""
PROPERTIES = r"""! A comment does not continue \
server.port : 080
a\ b/c ${host} # text
hosts=a,\
    #b
text=é\u00e9\ud83d\ude00\n
empty
"""
TOML = '''# The shop's settings
at = 2026-03-04 05:06:07Z
numbers = [0x10, 1_000, 1.0] # three
text = """
é
b"""
[[web.hosts]]
"a.b" = true
'''
PAIRS = {"db/": "", "db/port": "080", "db/a.b": "é\r\n", "empty": "", "folder/": ""}
TREE = {"db": {"port": "080", "a.b": "é\r\n"}, "empty": "", "folder": {}}
SAMPLES = {
    "env": (
        ENV,
        {"PORT": "080", "URL": "db:080/a#b", "EMPTY": "", "RAW": r"a\n # b", "TEXT": 'é\t"\nb'},
    ),
    "properties": (
        PROPERTIES,
        {
            "server.port": "080",
            "a b/c": "${host} # text",
            "hosts": "a,#b",
            "text": "éé\U0001f600\n",
            "empty": "",
        },
    ),
    "toml": (
        TOML,
        {
            "at": "2026-03-04 05:06:07Z",
            "numbers": [16, 1000, 1.0],
            "text": "é\nb",
            "web": {"hosts": [{"a.b": True}]},
        },
    ),
    "consul": (consul(PAIRS), TREE),
    "etcd": (etcd(PAIRS), TREE),
}
UNFIT = {"good": "1", "logo": b"\x89PNG", "big": "x" * 530_000, "db": "1", "db/port": "2"}
UNFIT_CAUSES = ["logo is binary", "big is larger", "db is both a value and a folder"]
BAD_FILES = {
    "open quote": ("env", 'A="1\n2"\nB="3\n', ["line 3", "never closed"]),
    "no equals sign": ("env", "A=1\r\n\r\nB 2\r\n", ["line 3", "NAME=VALUE"]),
    "joined files": ("env", "A=1\n\ufeffB=2\n", ["feff}B", "invisible"]),
    "Windows path": ("properties", "a=1\\\n2\nhome=C:\\users\n", ["line 3", "four hex digits"]),
    "duplicate": ("toml", "a = 1\n\na = 2\n", ["line 3", "duplicate key"]),
    "not finite": ("toml", "a = 1\nb = inf\nc.d = nan\n", ["b is inf or nan", "c/d is inf"]),
    "cut off": ("consul", '[\n{"key": "a",\n"value": "', ["line 3", "consul kv export"]),
    "Consul's keys": ("consul", consul(UNFIT), UNFIT_CAUSES),
    "etcd's keys": ("etcd", etcd(UNFIT), UNFIT_CAUSES),
    "first page": ("etcd", etcd(PAIRS, more=True), ["--limit"]),
}


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def shell(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Shell(cluster.cli_environment(), terminal=True)


@pytest.fixture
def path():
    return f"app/shop{next(NUMBERS)}"


@pytest.fixture
def load(shell, path):
    def load(name, text, flags="--yes", encoding="utf-8", **options):
        Path(name).write_bytes(text.encode(encoding))
        return shell(f"config import {name} --path {path} {flags}", **options)

    return load


def assert_stored(cluster, path, value):
    """Python takes 1.0 and True for 1, and their JSON differs."""
    stored = cluster.client.config_get(path)
    assert json.dumps(stored, sort_keys=True) == json.dumps(value, sort_keys=True)


def assert_absent(cluster, path):
    assert path.removeprefix("app/") not in cluster.client.config_get("app")


@pytest.mark.parametrize("kind", SAMPLES)
def test_a_file_gives_its_values_also_when_windows_saved_it(cluster, load, path, kind):
    text, values = SAMPLES[kind]
    load("file", text, f"--format {kind} --yes")
    assert_stored(cluster, path, values)
    for encoding in ("utf-8-sig", "utf-16"):
        said = load("file", text.replace("\n", "\r\n"), f"--format {kind}", encoding)
        assert "nothing to change" in said


def test_properties_may_be_latin_1(cluster, load, path):
    assert "line 6 is not UTF-8" in load("shop.properties", PROPERTIES, encoding="latin-1")
    assert_stored(cluster, path, SAMPLES["properties"][1])


@pytest.mark.parametrize(
    ("name", "kind"),
    [(".env.local", "env"), ("vars", "env"), ("shop.toml", "toml"), ("kv.json", "consul")],
)
def test_the_preview_names_the_format_that_it_found(cluster, load, path, name, kind):
    text, values = SAMPLES[kind]
    assert f"is read as {kind}" in load(name, text, "", typed="y\n").partition("Merge this")[0]
    assert_stored(cluster, path, values)


@pytest.mark.parametrize(
    ("name", "text", "values"),
    [
        ("shop.properties", "port: 80\n", {"port": 80}),
        ("kv.json", etcd(PAIRS), json.loads(etcd(PAIRS))),
    ],
    ids=["properties", "etcd"],
)
def test_a_file_that_resembles_another_format_can_be_yaml(cluster, load, path, name, text, values):
    assert "warning" not in load(name, text, "--yes --format yaml")
    assert_stored(cluster, path, values)


def test_flags_and_leases_are_dropped_with_a_warning(cluster, path):
    words = ["config", "import", "-", "--path", path, "--yes", "--format"]
    said = cluster.cli(*words, "consul", stdin=consul({"lock": "1"}, flags=2**64 - 1)).stderr
    assert re.search("warning: .*flags.*lock", said)
    said = cluster.cli(*words, "etcd", stdin=etcd({"alive": "2"}, lease=7)).stderr
    assert re.search("warning: .*leases.*alive", said)
    assert_stored(cluster, path, {"lock": "1", "alive": "2"})


@pytest.mark.parametrize("case", BAD_FILES)
def test_a_bad_file_gets_its_causes_and_imports_nothing(cluster, load, path, case):
    kind, text, causes = BAD_FILES[case]
    said = load("file", text, f"--format {kind} --yes", status=2)
    assert all(cause in said for cause in causes), said
    assert_absent(cluster, path)


def test_a_list_is_not_taken_for_toml_nor_broken_yaml_for_variables(load):
    for name, text in {"list": '["a"]', "shop.yaml": "A=1"}.items():
        assert "holds no mapping" in load(name, text, status=2)


def test_a_damaged_export_gets_the_error_of_its_own_reader(load):
    text = '{"header": {"cluster_id": 18446744073709551615},\n"kvs": [{"key": "YQ=="},]}'
    assert "trailing comma at line 2" in load("kv.json", text, status=2)


def test_the_profiles_of_spring_and_keys_without_values_are_refused(cluster, load, path):
    for condition in ("spring.profiles", "spring.config.activate.on-profile"):
        text = f"host=dev\n#---\n{condition}=prod\nhost=prod\n"
        assert "split it at `#---`" in load("shop.properties", text, "--yes", status=2)
    keys = '{"header": {"cluster_id": 1}, "kvs": [{"key": "YQ=="}]}'
    assert "--keys-only" in load("kv.json", keys, "--yes", status=2)
    assert_absent(cluster, path)
    load("shop.properties", "a=1\n#---\nspring.profiles.active=x\n", "--yes")
    assert_stored(cluster, path, {"a": "1", "spring.profiles.active": "x"})


def test_one_of_several_documents_is_imported(cluster, load, path):
    text = "# profiles\n---\na: 1\n---\nb: |\n  ---\n---\nc: 3\n"
    for flags in ("--yes", "--yes --document 4"):
        assert "--document: 1, 2, 3" in load("all.yml", text, flags, status=2)
    load("all.yml", text, "--yes --document 2")
    assert_stored(cluster, path, {"b": "---\n"})


def test_an_import_is_one_merge_that_can_be_undone(cluster, shell, load, path):
    before = {"db": {"port": 1, "host": "db1"}}
    revision = cluster.client.config_set(path, before).revision
    load("kv.json", consul({"db/port": "2", "new": "3"}))
    assert_stored(cluster, path, {"db": {"port": "2", "host": "db1"}, "new": "3"})
    shell(f"config undo {revision + 1} --yes")
    assert_stored(cluster, path, before)


def test_a_dry_run_saves_a_plan_for_an_approval(cluster, shell, load, path):
    cluster.output("config_schema_set", path=path, secrets=[f"{path}/DB_PASS"])
    rule = Rule(cluster).turn_on()
    try:
        plan = plan_in(load(".env", ENV, "--dry-run"))
        assert_absent(cluster, path)
        grant(rule.lea, plan)
        shell(f"apply {plan}")
        assert_stored(cluster, path, SAMPLES["env"][1])
        said = load(".env", ENV, "--dry-run")
        assert "nothing to change" in said and "tiebeam apply" not in said

        # A plan keeps no secret, so the import must give it again.
        said = load(".env", "DB_PASS=right", "--dry-run")
        assert "without --dry-run" in said and "tiebeam apply" not in said
        grant(rule.lea, re.search(r"approval request (\S+)", said)[1])
        load(".env", "DB_PASS=right")
        assert cluster.client.config_get(f"{path}/DB_PASS", reveal=True) == "right"
    finally:
        rule.turn_off()


def test_one_flag_keeps_secrets_out_of_the_history(cluster, load, path):
    password, word = "Zq7vK2xW9pYc", "Lm4Rt8Hs3dNb"
    schema = {"properties": {"PORT": {"enum": ["80"]}}, "additionalProperties": {"type": "string"}}
    cluster.output("config_schema_set", path=path, schema=schema)
    secrets = {"DB_PASS": password, "ann's/token": password, "DB": f"pg://shop:{password}@db"}
    values = secrets | {"PORT": "80", "WORD": word}
    text = assignments(values)
    said = load(".env", text, "--dry-run", status=2)
    assert "--secret" in said and "tiebeam apply" not in said and password not in said
    assert "Encrypt these 3 values?" in load(".env", text, "", status=2, typed="n\n")

    for flags in ("--dry-run --secret", "--yes --secret"):
        said = load(".env", text, flags)
        assert "looks like a secret" not in said and password not in said
    assert cluster.client.config_get(path, reveal=True) == values
    for key, value in {"PORT": "81", "DB_PASS": 7}.items():
        with pytest.raises(tiebeam.TiebeamError, match=key):
            cluster.client.config_merge(path, {key: value})

    wait_for_record(cluster, cluster.client.config_set(f"{path}/LAST", "1").job_id)
    [node] = cluster.nodes
    wait_for("the value that is no secret", lambda: files_with(node, word))
    assert not files_with(node, password)
    assert password not in cluster.cli("history", "export").stdout


def test_keys_lists_children_or_leaves(cluster, path):
    def keys(*words):
        return cluster.cli("config", "keys", *words).stdout.splitlines()

    def below(*names):
        return [f"{path}/{name}" for name in names]

    cluster.output("config_schema_set", path=path, secrets=below("pw"))
    cluster.client.config_set(path, {"a/b": [{"c": 1}], "db": {"port": 1}, "none": {}, "pw": "x"})
    assert keys(path) == below("a~1b", "db/", "none/", "pw")
    assert keys(path, "--recursive") == below("a~1b", "db/port", "none/", "pw")
    assert keys(f"{path}/db/") == keys(f"{path}/db/port") == below("db/port")
    assert json.loads("".join(keys(path, "--json"))) == keys(path)
    absent = cluster.cli("config", "keys", f"{path}/absent", check=False)
    assert (absent.returncode, absent.stdout) == (1, "")


class TestRealFiles:
    __test__ = bool(real_files())

    @pytest.mark.parametrize("file", real_files(), ids=lambda file: file.name)
    def test_each_value_is_what_the_formats_own_reader_gives(self, cluster, path, file):
        flags = ["--format", "etcd"] if file.suffix == ".etcd" else []
        cluster.cli("config", "import", file, "--path", path, "--yes", "--plain", *flags)
        assert_stored(cluster, path, READERS[file.suffix](file))


@pytest.mark.bench
@pytest.mark.parametrize("kind", SAMPLES)
def test_cpu_time_follows_the_number_of_keys(cluster, path, kind):
    """Measures the client. `limits/test_scaling.py` measures the node's `config_merge`."""
    write = {"consul": consul, "etcd": etcd}.get(kind, assignments)

    def children_seconds():
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    def seconds(count):
        text = write({f"KEY_{at}": f"value {at}" for at in range(count)})
        before = children_seconds()
        cluster.cli("config", "import", "-", "--format", kind, "--path", path, "--yes", stdin=text)
        used = children_seconds() - before
        assert len(cluster.client.config_get(path)) == count
        cluster.output("config_delete", path=path)
        return used

    # The sizes take turns, so that both meet the same load.
    rounds = [(seconds(2_000), seconds(20_000)) for _ in range(3)]
    usual, large = map(min, zip(*rounds, strict=True))
    print(
        f"\n{kind}: 2,000 keys {usual:.3f} s, 20,000 keys {large:.3f} s, {large / usual:.1f} times"
    )
    assert large <= 15 * usual
