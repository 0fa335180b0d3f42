"""Mistakes and unusual spellings in a node's settings."""

import contextlib
import json
import re
import shlex
import socket

import pytest
import yaml

from lab.buckets import problems, session
from lab.cluster import PORT, Cluster, Node, need, wait_for
from lab.neighbour import printed_by
from lab.network import private_network


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node that does not run."""
    node = Node(tmp_path_factory.mktemp("c"), 11)
    node.create("init", "--cluster", "test")
    return node


@pytest.fixture
def check(node, tiebeamd):
    """Returns the complaints of `check-settings` about the node's file with further sections."""

    def run(**sections):
        usual = yaml.safe_load((node.data / "tiebeamd.yaml").read_text())
        file = node.data / "tiebeamd.yaml.new"
        file.write_text(yaml.safe_dump(usual | sections))
        return tiebeamd("check-settings", file, check=False).stderr

    return run


def test_the_check_names_a_folder_inside_the_data_directory(node, check):
    assert "files.folder" in check(files={"folder": str(node.data / "copies")})
    assert not check(files={"folder": f"{node.data}-copies"})


@pytest.mark.parametrize("section", ["metrics", "images", "files"])
def test_the_check_names_two_listeners_on_one_port(node, check, section):
    taken = {section: {"listen": node.address}}
    assert f"{section}.listen" in check(**taken)
    assert f"{section}.listen" in check(**taken, listen=f"0.0.0.0:{PORT}", advertise=node.address)
    for free in (f"{node.host}:{PORT + 1}", f"127.0.0.2:{PORT}"):
        assert not check(**{section: {"listen": free}})


@pytest.mark.parametrize("used", ["port", "directory"])
def test_the_reason_of_a_failed_start_is_json_too(node, tiebeamd, used):
    with contextlib.ExitStack() as stack:
        if used == "port":
            stack.enter_context(socket.create_server((node.host, PORT)))
        else:
            stack.callback(node.close)
            node.start()
        settings = ["--set", "log.format=json", "--set", "disk.reserve_bytes=0"]
        ended = tiebeamd("run", "--data", node.data, *settings, check=False)
    assert ended.returncode != 0
    lines = [json.loads(line) for line in ended.stderr.splitlines()]
    errors = [line for line in lines if line["level"].lower() == "error"]
    assert {"port": node.address, "directory": str(node.data)}[used] in str(errors)


def test_init_names_a_hidden_file(tmp_path, tiebeamd):
    node = Node(tmp_path, 11)
    node.data.mkdir()
    (node.data / ".keep").touch()
    ended = tiebeamd("init", "--cluster", "test", node=node, check=False)
    assert ended.returncode != 0 and ".keep" in ended.stderr
    assert [file.name for file in node.data.iterdir()] == [".keep"]


def test_every_spelling_of_an_ipv6_address_works(tmp_path):
    cluster = Cluster(tmp_path)
    [node] = cluster.nodes
    node.move_to("[fd72:0db8::11]", launcher=[])
    node.settings["advertise"] = node.address

    def status(host):
        with session(cluster) as http:
            headers = {"Host": f"[{host}]:{PORT}"}
            return http.get(f"{node.url}/console/", headers=headers).status_code

    def advice():
        return re.search(r"`(?:tiebeam )?(node.modify [^`]*)`", problems(cluster, node))

    with private_network():
        printed_by(need("ip"), "addr", "add", "fd72:db8::11/128", "dev", "lo", "nodad")
        with cluster:
            for host in ("fd72:db8::11", "fd72:0db8::11", "FD72:DB8:0:0:0:0:0:0011"):
                assert status(host) == 200, host
            assert status("fd72:db8::12") == 403
            cluster.cli("node", "modify", "nid:", 11, "address:", f"[fd72:db8::22]:{PORT}")
            cluster.cli(*shlex.split(wait_for("the advice", advice)[1]))
            wait_for("no problem", lambda: not advice())
