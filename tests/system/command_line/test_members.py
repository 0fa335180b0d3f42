"""Three members, of which the command line is told one."""

import pytest
import yaml

from lab.cluster import wait_for
from lab.shell import Shell

WHERE = "config get app/site"
WAITING = "waiting for a member that answers"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(3)
    cluster.client.config_set("app/site", "prod")
    return cluster


@pytest.fixture
def named(cluster):
    """The member in `TIEBEAM_URL`, which a test may kill."""
    master = cluster.master()
    node = next(node for node in cluster.nodes if node is not master)
    yield node
    if not node.running:
        node.start()


@pytest.fixture(params=["terminal", "pipe"])
def shell(cluster, named, tmp_path, request):
    """Its home is empty, so no member is remembered yet."""
    own = {"HOME": str(tmp_path), "TIEBEAM_URL": named.url}
    return Shell(cluster.cli_environment() | own, request.param == "terminal")


def test_the_status_is_a_table_of_the_members_on_a_terminal(cluster, shell):
    version = shell("--version").split()[1]
    wait_for("all online", lambda: [*cluster.output("node_state").values()].count("online") == 3)
    wait_for("all versions", lambda: len(cluster.output("cluster_info")["versions"]) == 3)
    printed = shell("status")
    if not shell.terminal:
        said = yaml.safe_load(printed)
        assert (set(said), said["cluster"]["name"]) == ({"cluster", "reached"}, "test")
        assert list(said["cluster"]["members"].values()) == ["voter"] * 3
        return
    lines = [" ".join(line.split()) for line in printed.splitlines()]
    assert {"ID NAME ADDRESS ROLE STATE VERSION", "survives the loss of 1 voter"} <= set(lines)
    for node in cluster.nodes:
        assert f"{node.id} {node.name} {node.address} voter online {version}" in lines
    assert {"health ok", "health not ok"} & set(lines)


def test_the_others_are_remembered_for_when_the_named_member_is_dead(shell, named):
    shell(WHERE)
    named.kill9()
    assert shell(WHERE).endswith("prod\n")


def test_a_variable_names_the_other_members(cluster, shell, named):
    named.kill9()
    members = ",".join(node.url for node in cluster.nodes)
    assert shell(WHERE, TIEBEAM_MEMBERS=members).endswith("prod\n")


def test_a_terminal_is_told_what_the_command_waits_for(shell, named):
    named.kill9()
    printed = shell(f"{WHERE} --retry-for 4", status=4)
    assert f"error: cannot reach {named.url}" in printed
    assert (f"cannot reach {named.url}; {WAITING}" in printed) == shell.terminal
    assert printed.count(WAITING) == int(shell.terminal)


def test_the_new_master_is_a_bare_word(cluster, named):
    cluster.cli("master", "change", named.name)
    wait_for("the new master", lambda: cluster.master() is named)
