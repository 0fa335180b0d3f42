"""Words that look like numbers: a rack `010`, a mode `0755`, a version `2.10`, a name `1e5`."""

import getpass
import json
import shlex

import pytest

from lab.cluster import own_address
from lab.devices import new_name
from lab.site import open_site

LABELS = "{rack: 010, slot: 07, bios: 2.10, tag: 0x1F, batch: 1_000, gpu: yes}"
AS_TYPED = {
    "rack": "010",
    "slot": "07",
    "bios": "2.10",
    "tag": "0x1F",
    "batch": "1_000",
    "gpu": "yes",
}
NUMBER_WARNING = "where a string belongs"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    commands = {"exec.enabled": True, "exec.allow": "/bin/echo", "exec.users": getpass.getuser()}
    with open_site(tmp_path_factory.mktemp("s"), settings=commands) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def device(cluster):
    name = new_name()
    cluster.output("device_set", devices=name, bmc={"address": own_address()})
    return name


def run(cluster, line):
    """The output of `tiebeam exec`, which must have nothing to warn of."""
    ended = cluster.cli("exec", "-j", *shlex.split(line))
    assert "warning" not in ended.stderr
    return json.loads(ended.stdout)


def has_number_warning(result):
    return any(NUMBER_WARNING in warning for warning in result.check().warnings)


@pytest.mark.parametrize(
    ("words", "path", "stored"),
    [
        (f"labels: '{LABELS}'", "labels", AS_TYPED),
        ("groups: 010", "groups", ["010"]),
        ("groups: '[010, 2.10]'", "groups", ["010", "2.10"]),
        ("bmc: '{system: 010}'", "bmc/system", "010"),
        ("bmc: '{system: 010, answer_s: 20}'", "bmc/answer_s", 20),
        ("ssh: '{reboot: [shutdown, -r, 00]}'", "ssh/reboot", ["shutdown", "-r", "00"]),
    ],
    ids=["labels", "group", "groups", "system", "a-number-beside-it", "reboot"],
)
def test_fields_of_a_device_stay_as_typed(cluster, device, words, path, stored):
    run(cluster, f"device_set devices: {device} {words}")
    assert cluster.client.config_get(f"devices/{device}/{path}") == stored


def test_labels_of_a_node_stay_as_typed(cluster):
    assert run(cluster, f"node_label nid: 11 set: '{LABELS}'").items() >= AS_TYPED.items()


def test_arguments_of_a_program_stay_as_typed(cluster):
    fields = "{argv: [chmod, 0755, 1.10, 1e5], on: device, timeout_s: 20}"
    run(cluster, f"device_define what: program name: mode as: '{fields}'")
    program = cluster.client.config_get("programs/mode")
    assert (program["argv"], program["timeout_s"]) == (["chmod", "0755", "1.10", "1e5"], 20)


def test_fields_of_an_image_stay_as_typed(site):
    (site.depot / "bios.bin").write_bytes(b"an image")
    fields = "{component: bios, version: 2.10, fits: {ids: [0159]}}"
    run(site.cluster, f"firmware_image_load from: bios.bin image: bios fields: '{fields}'")
    image = site.cluster.client.config_get("firmware/images/bios")
    assert (image["version"], image["fits"]["ids"]) == ("2.10", ["0159"])


def test_changed_fields_of_an_image_stay_as_typed(site):
    name = site.image("BMC", "1.0")
    fields = "{version: 3.20, tags: [2026.10], needs: {from: 1.10}}"
    run(site.cluster, f"firmware_image_set image: {name} fields: '{fields}'")
    image = site.cluster.client.config_get(f"firmware/images/{name}")
    assert (image["version"], image["tags"]) == ("3.20", ["2026.10"])
    assert image["needs"]["from"] == "1.10"


@pytest.mark.parametrize("rack", [8, "8"], ids=["number", "string"])
def test_a_json_number_in_a_label_is_taken_with_a_warning(cluster, device, rack):
    result = cluster.exec("device_set", devices=device, labels={"rack": rack})
    assert cluster.client.config_get(f"devices/{device}/labels") == {"rack": "8"}
    assert has_number_warning(result) == (rack == 8)


def test_a_json_number_in_a_label_of_a_node_is_taken_with_a_warning(cluster):
    result = cluster.exec("node_label", nid=11, set={"row": 8})
    assert result.output["row"] == "8"
    assert has_number_warning(result)


def test_a_json_number_in_a_program_is_taken_with_a_warning(cluster):
    fields = {"argv": ["sleep", 5], "on": "device"}
    result = cluster.exec("device_define", {"what": "program", "name": "nap", "as": fields})
    assert cluster.client.config_get("programs/nap/argv") == ["sleep", "5"]
    assert has_number_warning(result)


def test_a_json_number_in_a_command_is_taken_with_a_warning(cluster):
    result = cluster.exec("command_run", argv=["/bin/echo", 493], nodes=[11])
    assert "493" in json.dumps(result.output)
    assert has_number_warning(result)


def test_a_json_number_where_one_belongs_gets_no_warning(cluster, device):
    result = cluster.exec("device_set", devices=device, bmc={"answer_s": 20}, down_s=5)
    assert not result.check().warnings


def store(cluster, command, path, word):
    """Stores the YAML `word` by one of three commands, and returns its standard error."""
    if command == "config set":
        return cluster.cli("config", "set", path, word).stderr
    if command == "exec config_set":
        return cluster.cli("exec", "config_set", "path:", path, "value:", word).stderr
    parent, _, key = path.rpartition("/")
    arguments = "config", "import", "-", "--path", parent, "--yes"
    return cluster.cli(*arguments, stdin=f"{key}: {word}\n").stderr


@pytest.mark.parametrize("command", ["config set", "config import", "exec config_set"])
@pytest.mark.parametrize("word", ["1e5", "1e-3", '"1e5"', "'1e5'"])
def test_an_exponent_without_a_point_stays_a_string(cluster, command, word):
    path = f"app/words/{new_name()}"
    assert "warning" not in store(cluster, command, path, word)
    assert cluster.client.config_get(path) == word.strip("'\"")


def test_an_exponent_with_a_point_is_a_number_only_in_a_file(cluster):
    path = f"app/words/{new_name()}"
    typed = cluster.cli("config", "set", path, "1.0e+5", check=False)
    assert typed.returncode == 2 and "a plain number" in typed.stderr
    assert "warning" not in store(cluster, "config import", path, "1.0e+5")
    assert cluster.client.config_get(path) == 1e5
