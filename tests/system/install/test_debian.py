"""Three empty Debian machines, from `apt install` to `apt purge`. The purge must come last."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import wait_for
from lab.container import NODE_SETTINGS, Container
from lab.folders import CHECKOUT

# The first test waits for the packages and for three boots.
pytestmark = pytest.mark.timeout(1800)

DATA = "/var/lib/tiebeam"
SETTINGS = "exec: {enabled: true, allow: [/bin/sh]}\n" + NODE_SETTINGS
ENABLE = "systemctl enable --now tiebeamd"
OUTDATED = "another tiebeamd is installed"


def job(machine, words):
    return json.loads(machine.run(f"tiebeam --json exec {words}"))


def unit(machine, key):
    return machine.run(f"systemctl show --value --property {key} tiebeamd")


def pids(machines):
    return [unit(machine, "MainPID") for machine in machines.values()]


def everywhere(machines, script):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda machine: machine.run(script), machines.values()))


@pytest.fixture(scope="module")
def installed(shared):
    """The machines by node id."""
    machines = {}
    with contextlib.ExitStack() as stack:
        for node in (11, 12, 13):
            machines[node] = Container(stack, shared, machines.get(11))
        everywhere(machines, "apt-get install --yes /mnt/1/*.deb")
        yield machines


@pytest.fixture(scope="module")
def machines(installed):
    """The same machines as a cluster."""
    for node, machine in installed.items():
        place = f"--data {DATA} --node-id {node} --name n{node} --listen 127.0.0.{node}:20003"
        if node == 11:
            assert ENABLE in machine.run(f"tiebeamd init {place} --cluster prod 2>&1")
        else:
            token = job(installed[11], "node_token role: voter")["token"]
            machine.run(
                f"echo '{token}' | tiebeamd join {place} --master 127.0.0.11:20003 --token -"
            )
        machine.run(f"echo '{SETTINGS}' >> {DATA}/tiebeamd.yaml; {ENABLE}")
        machine.run(f"tiebeam exec node_wait_ready nids: '[{node}]'")
    voters = dict.fromkeys(map(str, installed), "voter")
    wait_for("voters", lambda: job(installed[11], "cluster_info")["members"] == voters, pause=0.5)
    return installed


def test_installing_starts_nothing(installed):
    assert unit(installed[11], "ActiveState") == "inactive"
    assert unit(installed[11], "UnitFileState") == "disabled"
    assert installed[11].run("id -gn tiebeam") == "tiebeam"
    assert installed[11].run("! systemctl is-enabled tiebeam-render@shop") == "disabled"
    assert installed[11].run("find /etc/systemd -name 'tiebeam-render*'") == ""


def test_init_and_enable_give_a_cluster_that_root_reaches(machines):
    for status in everywhere(machines, "tiebeam status"):
        assert "name: prod" in status
        assert all(f'"{node}": voter' in status for node in machines)
        assert OUTDATED not in status
    assert machines[11].run(f"stat -c '%U %G %a' {DATA}") == "root tiebeam 710"


def test_a_feed_reaches_the_journal_by_syslog(machines):
    machines[11].run("tiebeam exec feed_set name: log as: lines to: syslog")
    read = "journalctl --quiet --identifier tiebeam --output cat"
    lines = wait_for("a line", lambda: max(everywhere(machines, read)), pause=0.5)
    assert json.loads(lines.splitlines()[0])["data"]["name"] == "feed_set"


def test_the_unit_renders_each_change_and_fails_without_a_template(machines):
    """Its instance keeps running, so that the upgrade and the purge meet it."""
    server = machines[12]
    assert server.run("systemd-analyze verify --man=no tiebeam-render@shop.service 2>&1") == ""
    page = (CHECKOUT / "daemon/docs/render.md").read_text().replace("10.0.0.", "127.0.0.")
    blocks = dict(re.findall(r"```(\w+)\n(.*?)```", page, re.S)[::-1])
    settings = re.sub(r" \d+s", " 1s", blocks["ini"])
    template = {"reads": ["app/shop"], "files": {"/srv/shop": {"text": "{{ app.shop.port }}"}}}
    server.run(f"""umask 077; mkdir -p /etc/tiebeam/render; cd /etc/tiebeam
        {blocks["sh"]}
        cp {DATA}/keys/ca.crt .
        echo '{settings}' > render.env
        echo '{json.dumps(template)}' > render/shop.yaml
        systemctl enable --now tiebeam-render@shop
        ! systemctl start tiebeam-render@absent""")
    wait_for("the file", lambda: server.run("cat /srv/shop || true") == "8080")
    server.run("tiebeam config set app/shop/port 8081")
    wait_for("the change", lambda: server.run("cat /srv/shop") == "8081")
    server.run("sed -i 's/}}\"/}}!\"/' /etc/tiebeam/render/shop.yaml")
    server.run("systemctl reload tiebeam-render@shop")
    wait_for("the new text", lambda: server.run("cat /srv/shop") == "8081!")
    state = "systemctl show --value --property ActiveState tiebeam-render@absent"
    wait_for("the failure", lambda: server.run(state) == "failed")
    server.run("systemctl reset-failed; rm -r /etc/tiebeam")


@pytest.mark.long
def test_a_command_outlives_an_upgrade_and_the_restarts(machines, build, shared):
    first, before = machines[11], pids(machines)
    build(shared / "2", TIEBEAM_REVISION="2")
    script = "echo once >> /tmp/began; until [ -e /tmp/gate ]; do sleep 1; done; cat /tmp/began"
    argv = json.dumps(["/bin/sh", "-c", script])
    command = first.run(f"tiebeam start command_run argv: '{argv}' timeout_s: 900")
    everywhere(machines, "until [ -e /tmp/began ]; do sleep 0.2; done")

    everywhere(machines, "apt-get install --yes /mnt/2/*.deb")
    assert first.run("dpkg-query --show tiebeamd").endswith("-2")
    assert pids(machines) == before
    wait_for("problems", lambda: first.run("tiebeam status").count(OUTDATED) >= 3, pause=1)
    print(first.run(f"tiebeam status | grep '{OUTDATED}'"))

    master = machines[job(first, "cluster_info")["master"]]
    restarted = job(master, "node_restart nodes: all")
    assert [node["result"] for node in restarted.values()] == ["ok"] * 3
    assert [unit(machine, "NRestarts") for machine in machines.values()] == ["1"] * 3
    moments = ("ActiveExitTimestampMonotonic", "ActiveEnterTimestampMonotonic")
    away = {each: [int(unit(each, key)) for key in moments] for each in machines.values()}
    assert max(away, key=away.get) is master
    in_turn = sum(sorted(away.values()), [])
    assert in_turn == sorted(in_turn), "two nodes were away at once"
    wait_for("no problem", lambda: OUTDATED not in first.run("tiebeam status"), pause=1)

    everywhere(machines, "touch /tmp/gate")
    first.run(f"tiebeam wait {command}")
    ended = json.loads(first.run(f"tiebeam result --json {command}"))
    assert [(node["result"], node["output"]) for node in ended.values()] == [("ok", "once\n")] * 3
    print(restarted, ended)


def test_a_restart_that_would_cost_the_majority_is_declined(machines):
    machines[13].run("systemctl stop tiebeamd")
    before = pids(machines)
    said = machines[11].run("! tiebeam exec node_restart nodes: 12 2>&1")
    assert "DECLINED" in said
    assert "majority" in said
    assert pids(machines) == before


def test_a_restart_without_systemd_is_declined(make_cluster):
    cluster = make_cluster()
    said = cluster.cli("exec", "node_restart", "nodes=all", check=False).stderr
    assert "DECLINED" in said
    assert "systemd" in said
    assert cluster.nodes[0].running


def test_a_purge_leaves_the_data_of_a_member_and_nothing_else(machines):
    member, purge = machines[12], "apt-get purge --yes tiebeam tiebeamd 2>&1"
    left = "find / -xdev \\( -name '*tiebeam*' -o -name 'confd_client*' \\) -prune -print"
    assert DATA in member.run(purge)
    assert (unit(member, "MainPID"), unit(member, "LoadState")) == ("0", "not-found")
    assert member.run("systemctl show --value --property MainPID tiebeam-render@shop") == "0"
    assert member.run(left) == DATA
    assert "CERTIFICATE" in member.run(f"cat {DATA}/keys/ca.crt")

    machines[13].run(f"systemctl stop tiebeamd; find {DATA} -mindepth 1 -delete; {purge}")
    assert machines[13].run(left) == ""
