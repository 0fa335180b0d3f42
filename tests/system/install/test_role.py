"""Ansible's role `node` on empty Debian machines. It downloads Debian's Python for them."""

import contextlib
import json
import shutil

import pytest
import yaml

from as_code.containers import NODE_SETTINGS
from as_code.controller import Controller, changed
from lab.cluster import PASSWORD, need, wait_for
from lab.container import Container
from lab.folders import CHECKOUT
from lab.neighbour import printed_by

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

PLAY = [{"hosts": "tiebeam", "gather_facts": False, "roles": ["tiebeam.cluster.node"]}]
DROP_IN = "/etc/systemd/system/tiebeamd.service.d"
SETTINGS_FILE = "/var/lib/tiebeam/tiebeamd.yaml"


def download_python(machine, folder):
    """Fetches the packages that the machine lacks, because it has no network itself."""
    (folder / "partial").mkdir(parents=True, exist_ok=True)
    places = {"State::status": machine.root / "var/lib/dpkg/status", "Cache::archives": folder}
    places |= {"Cache::pkgcache": "", "Cache::srcpkgcache": ""}
    options = [f"-oDir::{name}={place}" for name, place in places.items()]
    options += ["--download-only", "--no-install-recommends", "--yes"]
    printed_by(need("apt-get"), "install", *options, "python3", "python3-apt", timeout=600)


@pytest.fixture
def machines(shared):
    machines = {}
    settings = " ".join(f"{name}={value}" for name, value in NODE_SETTINGS.items())
    with contextlib.ExitStack() as stack:
        for node in (11, 12):
            machines[node] = Container(stack, shared, machines.get(11))
        download_python(machines[11], shared / "python")
        for machine in machines.values():
            machine.run("apt-get install --yes --no-install-recommends /mnt/python/*.deb")
            machine.run(f"mkdir {DROP_IN}")
            machine.run(f"printf '[Service]\\nEnvironment={settings}\\n' > {DROP_IN}/test.conf")
        yield machines


@pytest.fixture
def play(shared, tmp_path):
    def run(leaders, *arguments, status=0):
        hosts = {}
        for node, leader in leaders.items():
            hosts[f"n{node}"] = {"leader": leader, "tiebeam_node_id": node}
            hosts[f"n{node}"]["ansible_host"] = f"127.0.0.{node}"
        inventory = {"tiebeam": {"hosts": hosts, "vars": variables}}
        (tmp_path / "hosts.yml").write_text(yaml.safe_dump(inventory, sort_keys=False))
        argv = ["ansible-playbook", "-vvv", "-c", "nsenter", "-i", "hosts.yml", "site.yml"]
        printed = controller.run(*argv, *arguments, status=status, timeout=900)
        assert PASSWORD not in printed
        return printed

    controller = Controller(tmp_path, {})
    controller.copy_collection()
    (tmp_path / "connection_plugins").mkdir()
    shutil.copy(CHECKOUT / "tests/system/lab/nsenter.py", tmp_path / "connection_plugins")
    (tmp_path / "site.yml").write_text(yaml.safe_dump(PLAY))
    debs = [str(next((shared / "1").glob(f"{name}_*.deb"))) for name in ("tiebeam", "tiebeamd")]
    variables = {"tiebeam_debs": debs, "tiebeam_admin_password": PASSWORD}
    variables["tiebeam_listen"] = "{{ tiebeam_address }}"
    variables["ansible_python_interpreter"] = "/usr/bin/python3"
    return run


def test_the_role_forms_one_cluster_and_then_changes_nothing(machines, play):
    def members():
        return json.loads(machines[12].run("tiebeam --json exec cluster_info"))["members"]

    leaders = {node: machine.leader for node, machine in machines.items()}

    assert all(changed(play(leaders, "--check")).values())
    machines[11].run("! command -v tiebeamd")
    printed = play(leaders | {12: 0}, "--limit", "n11", status=2)
    assert "may have the cluster's data" in printed, printed[-3000:]
    machines[11].run("! test -e /var/lib/tiebeam/identity")

    play(leaders)
    assert set(members()) == {"11", "12"}
    assert changed(play(leaders)) == {"n11": 0, "n12": 0}
    assert changed(play(leaders, "--check")) == {"n11": 0, "n12": 0}
    assert changed(play(leaders | {11: 0}, "--limit", "n12")) == {"n12": 0}

    # The first host of the group loses its data, and must join instead of founding.
    wait_for("voters", lambda: set(members().values()) == {"voter"}, pause=0.5)
    machines[12].run("tiebeam exec node_remove nid: 11")
    machines[11].run("systemctl stop tiebeamd; find /var/lib/tiebeam -mindepth 1 -delete")
    assert "--name must" in play(leaders, "--limit", "n11", "-e", "tiebeam_node_name=_", status=2)
    play(leaders, "--limit", "n11")
    assert set(members()) == {"11", "12"}


def test_the_role_sets_labels_and_settings(machines, play):
    def play_with(*arguments, status=0, **more):
        given = {"tiebeam_node_labels": {"role": "web", "slot": 7, "gpu": True}}
        given["tiebeam_settings"] = {"exec": {"enabled": True, "allow": ["/usr/bin/true"]}} | more
        return play(leaders, "-e", json.dumps(given), *arguments, status=status)

    def moments(event):
        show = f"systemctl show tiebeamd --value -p {event}TimestampMonotonic"
        return [int(machine.run(show)) for machine in machines.values()]

    def settings():
        return yaml.safe_load(machines[11].run(f"cat {SETTINGS_FILE}"))

    leaders = {node: machine.leader for node, machine in machines.items()}
    play_with()
    nodes = json.loads(machines[11].run("tiebeam --json exec node_list")).values()
    assert [node["labels"] for node in nodes] == [{"role": "web", "slot": "7", "gpu": "true"}] * 2
    machines[11].run("tiebeam exec command_run nodes: role=web argv: '[/usr/bin/true]'")
    started = moments("ActiveEnter")
    first, second = sorted(zip(moments("ActiveExit"), started, strict=True))
    assert 0 < first[0] < first[1] < second[0]

    machines[11].run(f"echo 'console: {{idle_s: 600}}' >> {SETTINGS_FILE}")
    machines[11].run("systemctl reload tiebeamd; tiebeam node label nid: 11 set: '{rack: a}'")
    before = settings()
    assert changed(play_with()) == {"n11": 0, "n12": 0}
    play_with("--limit", "n11", files={"alow": []}, status=2)
    assert (settings(), moments("ActiveEnter")) == (before, started)

    play_with("--limit", "n11", console={"enabled": False})
    assert settings() == before | {"console": {"idle_s": 600, "enabled": False}}
    assert [moment in started for moment in moments("ActiveEnter")] == [False, True]
