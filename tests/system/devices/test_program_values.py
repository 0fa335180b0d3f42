"""The values that `device_run` gives to a program, through OpenSSH and on a node."""

import re
import shlex
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import own_address
from lab.devices import new_name, register
from lab.sshd import open_sshd

MANUAL = Path(__file__).parents[3] / "daemon/docs/acts.md"
SHOW = ["/usr/bin/printf", "<%s>"]
AWKWARD = [
    'it\'s "quoted"',
    "'; echo twice; '",
    " two  words ",
    "$(echo twice) `echo twice` $HOME",
    "{address} {user} {param:v0}",
    "^logs/\\d+\\.csv$ \\",
    "/*",
    "~",
    "# & | ! %h",
    "größe 🔑",
    "",
]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    settings = {"exec.enabled": True, "exec.allow": SHOW[0], "exec.users": "nobody"}
    return make_module_cluster(settings=settings)


@pytest.fixture(scope="module")
def sshd(tmp_path_factory):
    with open_sshd(tmp_path_factory.mktemp("ssh")) as sshd:
        yield sshd


@pytest.fixture(scope="module")
def device(cluster, sshd):
    return register(cluster, sshd)


def define(cluster, *params, name=None, **fields):
    """By default, the program prints each value in angle brackets."""
    name = name or new_name()
    argv = [*SHOW, *(f"{{param:{param['name']}}}" for param in params)]
    program = {"on": "device", "acts": True, "argv": argv} | fields
    if params:
        program["params"] = params
    cluster.output("device_define", {"what": "program", "name": name, "as": program})
    return name


def call(devices, program, **values):
    return {"devices": devices, "program": program, "with": values}


@pytest.fixture
def run(cluster, device):
    def run(program, **values):
        rows = cluster.output("device_run", call(device, program, **values))
        return rows[device]["output"].strip()

    return run


@pytest.mark.parametrize("on", ["device", "member"])
def test_each_value_stays_one_argument(cluster, run, on):
    values = {f"v{at}": value for at, value in enumerate(AWKWARD)}
    printed = run(define(cluster, *({"name": name} for name in values), on=on), **values)
    print(printed)
    assert printed == "".join(f"<{value}>" for value in AWKWARD)


@pytest.mark.parametrize(
    ("declared", "values", "words"),
    [
        ({}, {"v": "one\ntwo"}, "one line"),
        ({}, {"v": "one\0"}, "one line"),
        ({}, {"v": "-v"}, "begin with `-`"),
        ({}, {"v": "ö" * 513}, "1,024 bytes"),
        ({}, {"v": 2.1}, "a string"),
        ({}, {"v": ["a"]}, "a string"),
        ({}, {}, "needs a value for `v`"),
        ({}, {"v": "a", "address": "b"}, "address"),
        ({"type": "int"}, {"v": "1 2"}, "an integer"),
        ({"type": "int"}, {"v": -1}, "begin with `-`"),
        ({"type": "name"}, {"v": "../a"}, "a name"),
        ({"choices": ["a", "b"]}, {"v": "c"}, "one of a, b"),
    ],
)
def test_a_wrong_value_is_refused(cluster, run, declared, values, words):
    program = define(cluster, {"name": "v"} | declared)
    with pytest.raises(tiebeam.InvalidParameter, match=words) as refusal:
        run(program, **values)
    assert refusal.value.field == "with"


def test_a_dash_may_stand_only_inside_an_argument(cluster, run):
    argv = [*SHOW, "--tag={param:b}", "{param:a}{param:b}"]
    program = define(cluster, {"name": "a"}, {"name": "b"}, argv=argv)
    assert run(program, a="x", b="-v") == "<--tag=-v><x-v>"
    with pytest.raises(tiebeam.InvalidParameter, match="begin with `-`"):
        run(program, a="", b="-v")


@pytest.mark.parametrize(
    ("params", "fields", "words"),
    [
        ([{"name": "v", "secret": True}], {}, "cannot be secret"),
        ([{"name": "v", "type": "text"}], {}, "line, name or int"),
        ([{"name": "v", "optional": True}], {}, "needs a `default`"),
        ([{"name": "v", "default": "c", "choices": ["a"]}], {}, "one of a"),
        ([{"name": "v", "type": "int", "choices": [1, "a"]}], {}, "an integer"),
        ([{"name": "v", "choice": ["a"]}], {}, "choice"),
        ([{"name": "v", "default": 7}], {}, "quote"),
        ([{"name": "V"}], {}, "lower case"),
        ([{"name": "v"}] * 2, {}, "of its own"),
        ([{"name": f"v{at}"} for at in range(17)], {}, "at most 16"),
        ([{"name": "v"}], {"acts": False}, "acts: true"),
        ([{"name": "v"}], {"argv": [*SHOW, "{param:w}"]}, "declare `w`"),
        ([{"name": "v"}], {"argv": ["/opt/site/{param:v}"]}, "without a placeholder"),
    ],
)
def test_a_wrong_declaration_is_refused(cluster, params, fields, words):
    with pytest.raises(tiebeam.InvalidParameter, match=words):
        define(cluster, *params, **fields)


def test_a_program_without_params_keeps_its_braces(cluster, run):
    program = define(cluster, argv=[*SHOW, "{param:v}"])
    assert run(program) == "<{param:v}>"
    with pytest.raises(tiebeam.InvalidParameter):
        run(program, v="a")


def test_a_permit_covers_the_declared_values_on_each_device(cluster, sshd, device):
    params = {"name": "v", "choices": ["a", "b"]}, {"name": "n", "type": "int", "default": 3}
    program, devices = define(cluster, *params), [device, register(cluster, sshd)]
    ann = cluster.user("ann", "exausers")
    cluster.output("permit_issue", to="ann", devices=devices, may=[f"device_run/{program}"])
    rows = ann.exec("device_run", call(devices, program, v="b")).output
    for name in devices:
        assert cluster.result(rows[name]["job"]).output[name]["output"] == "<b><3>\n"
    with pytest.raises(tiebeam.InvalidParameter):
        ann.exec("device_run", call(device, program, v="c"))
    with pytest.raises(tiebeam.Forbidden):
        ann.exec("device_run", call(device, define(cluster, *params), v="c"))


def test_a_plan_binds_values_and_defaults(cluster, device):
    client = cluster.client
    program = define(cluster, {"name": "v", "default": "a"})
    given = client.exec("device_run", call(device, program, v="b"), dry_run=True).job_id
    default = client.exec("device_run", call(device, program), dry_run=True).job_id
    for plan in given, default:
        with pytest.raises(tiebeam.Conflict):
            client.exec("device_run", call(device, program, v="c"), plan=plan)
    assert client.exec("device_run", plan=given).output[device]["output"] == "<b>\n"
    define(cluster, {"name": "v", "default": "c"}, name=program)
    assert client.exec("device_run", plan=default, check=False).name == "CONFLICT"


def test_an_escalation_gives_only_defaults(cluster, sshd, tmp_path):
    argv = ["/bin/sh", "-c", f'echo "$0" >>{tmp_path}/seen', "{param:v}"]
    kick = define(cluster, {"name": "v", "default": "very hard"}, argv=argv)
    define(cluster, {"name": "v", "default": "night shift"}, argv=argv, name="tell")
    device = register(cluster, sshd, ladder=[f"program:{kick}", "tell"])
    assert not cluster.exec("device_reboot", devices=device, busy=True).ok
    assert (tmp_path / "seen").read_text() == "very hard\nnight shift\n"

    needy = define(cluster, {"name": "v"})
    with pytest.raises(tiebeam.InvalidParameter, match="default"):
        cluster.output("device_reboot", devices=device, ladder=[f"program:{needy}"])
    for name in kick, "tell":
        with pytest.raises(tiebeam.InvalidParameter, match="default"):
            define(cluster, {"name": "v"}, name=name)


def test_the_manuals_version_keeps_its_zero(cluster, device):
    block = re.search(r"# Values for a program.*?```sh\n(.*?)```", MANUAL.read_text(), re.S)[1]
    block = block.replace("/opt/site/upgrade", ", ".join(SHOW)).replace("n0017", device)
    lines = block.replace("\\\n", "").splitlines()
    printed = [cluster.cli(*shlex.split(line)[1:]).stdout for line in lines]
    assert "<2.10>" in printed[-1]


def test_each_of_many_devices_has_one_line_in_csv_and_with_tabs(cluster):
    names = ["web1", "web2", "web3"]
    for name in names:
        cluster.output("device_set", devices=name, address=own_address())
    program = define(cluster, on="member", argv=[SHOW[0], r"Reading lists\n12 upgraded\n"])
    words = ["device", "run", "devices:", "web[1-3]", "program:", program]
    header, *csv = cluster.cli("-o", "csv", *words).stdout.splitlines()
    assert header.startswith("name,result,")
    tabs = cluster.cli("-o", "table", *words).stdout.splitlines()
    for lines, separator in [(csv, ","), (tabs, "\t")]:
        assert [line.split(separator)[:2] for line in lines] == [[name, "ok"] for name in names]
        assert all(r"Reading lists\n12 upgraded" in line for line in lines), lines


@pytest.mark.parametrize("others", [0, 1])
def test_a_program_may_still_run_after_a_lost_connection(cluster, sshd, device, others):
    devices = [device, *(register(cluster, sshd) for _ in range(others))]
    # That is also the status with which ssh reports a lost connection.
    program = define(cluster, argv=["/bin/sh", "-c", "exit 255"])
    rows = cluster.exec("device_run", call(devices, program)).output
    assert all(rows[name].get("may_still_run") for name in devices), rows
