"""Files with a password or a token work as Windows programs save them."""

import contextlib

import pytest
import tiebeam

from lab.cluster import PASSWORD, Node
from lab.shell import Shell


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def saved(file, text, encoding):
    file.write_bytes(f"{text}\r\n".encode(encoding))
    return str(file)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("kind", ["TOKEN", "PASSWORD"])
def test_both_clients_log_in(cluster, tmp_path, kind, encoding):
    variables = {"TIEBEAM_URL": cluster.nodes[0].url, "TIEBEAM_CA": str(cluster.ca_file)}
    if kind == "TOKEN":
        secret = cluster.client.call("user_login", ["admin", PASSWORD])["token"]
    else:
        secret, variables["TIEBEAM_USER"] = PASSWORD, "admin"
    variables[f"TIEBEAM_{kind}_FILE"] = saved(tmp_path / "secret", secret, encoding)
    cluster.client.config_set("app/site", "prod")
    assert Shell(variables | {"HOME": str(tmp_path)})("config get app/site") == "prod\n"
    with tiebeam.Client.from_environment(variables) as client:
        assert client.config_get("app/site") == "prod"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_first_password_is_the_text_of_its_file(tmp_path, encoding):
    node = Node(tmp_path, 11)
    file = saved(tmp_path / "password", PASSWORD, encoding)
    node.create("init", "--cluster", "test", "--admin-password-file", file)
    with contextlib.closing(node):
        node.start()
        ca = node.data / "keys/ca.crt"
        with tiebeam.Client(node.url, ca=ca, user="admin", password=PASSWORD) as client:
            assert client.state().user == "admin"
