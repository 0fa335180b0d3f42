"""How the command line and Python find a cluster when there are several."""

import asyncio
import os

import httpx
import pytest
import tiebeam

from lab.cluster import PORT, lacking, own_address
from lab.shell import Shell

WHERE = "config get app/site"


@pytest.fixture(scope="module")
def sites(make_module_cluster):
    sites = {name: make_module_cluster() for name in ("prod", "lab")}
    for name, cluster in sites.items():
        cluster.client.config_set("app/site", name)
    return sites


@pytest.fixture
def shell(tmp_path, monkeypatch):
    """A shell in an empty home, which is this process's, too."""
    for name in list(os.environ):
        if name.startswith(("TIEBEAM", "XDG")) and name not in ("TIEBEAM_BIN_DIR", "TIEBEAM_TESTS"):
            monkeypatch.delenv(name)
    # The socket is named so that a node of this machine is never called.
    variables = {"HOME": str(tmp_path / "my home"), "TIEBEAM_SOCKET": str(tmp_path / "none")}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    return Shell(variables)


def login(cluster):
    place = f"--url {cluster.nodes[0].url} --ca {cluster.ca_file}"
    return f"login admin {place} --password-file {cluster.password_file}"


def found_by_python():
    async def awaited():
        async with tiebeam.AsyncClient() as client:
            return await client.config_get("app/site")

    with tiebeam.Client() as client:
        site = client.config_get("app/site")
    assert asyncio.run(awaited()) == site
    return site


@pytest.mark.parametrize("terminal", [True, False])
def test_each_cluster_keeps_its_login(sites, shell, terminal):
    shell.terminal = terminal
    for name, cluster in sites.items():
        shell(f"{login(cluster)} --cluster {name}")
    assert shell(f"--cluster prod {WHERE}") == "prod\n"
    assert shell(WHERE, TIEBEAM_CLUSTER="lab") == "lab\n"
    assert shell(f"{WHERE} --cluster prod", TIEBEAM_CLUSTER="lab") == "prod\n"
    assert "admin" in shell("whoami --cluster prod")
    shell("logout --cluster lab")
    shell(f"{WHERE} --cluster lab", status=3)
    assert shell(f"{WHERE} --cluster prod") == "prod\n"


def test_the_flag_beats_the_address_in_a_variable(sites, shell):
    shell(f"{login(sites['prod'])} --cluster prod")
    lab = {key: text for key, text in sites["lab"].cli_environment().items() if "HOME" not in key}
    assert shell(f"{WHERE} --cluster prod", **lab) == "prod\n"


def test_a_mistyped_name_reaches_no_other_cluster(sites, shell, monkeypatch):
    shell(login(sites["prod"]))
    socket = str(sites["prod"].nodes[0].socket)
    assert "labb" in shell(f"{WHERE} --cluster labb", status=2, TIEBEAM_SOCKET=socket)
    shell(f"{login(sites['lab'])} --cluster ../lab", status=2)
    monkeypatch.setenv("TIEBEAM_SOCKET", socket)
    monkeypatch.setenv("TIEBEAM_CLUSTER", "labb")
    with pytest.raises(ValueError, match="labb"):
        found_by_python()


def test_a_mistyped_name_does_not_reach_the_address_in_a_variable(sites, shell):
    assert "labb" in shell(f"--cluster labb {WHERE}", status=2, **sites["prod"].cli_environment())


@pytest.mark.parametrize("terminal", [True, False])
def test_who_asks_for_the_history_of_a_user_by_user_is_told_of_by(sites, shell, terminal):
    shell.terminal = terminal
    shell(login(sites["prod"]))
    assert "`--by bob` lists the jobs of bob" in shell("history --user bob", status=3)
    assert "config_set" in shell("history --by admin --name config_set")
    assert "config_set" not in shell("history --by bob --name config_set")


def test_the_variables_win_over_the_login_also_for_a_socket(sites, shell, monkeypatch):
    if os.geteuid():
        lacking("root, whom the socket lets in")
    shell(login(sites["prod"]))
    assert (found_by_python(), shell(WHERE).strip()) == ("prod", "prod")
    socket = str(sites["lab"].nodes[0].socket)
    with monkeypatch.context() as trial:
        trial.setenv("TIEBEAM_SOCKET", socket)
        assert (found_by_python(), shell(WHERE, TIEBEAM_SOCKET=socket).strip()) == ("lab", "lab")
    for name, value in sites["lab"].cli_environment().items():
        if "HOME" not in name:
            monkeypatch.setenv(name, value)
    assert found_by_python() == "lab"


def test_python_needs_no_readable_login_beside_the_variables(sites, shell, monkeypatch, tmp_path):
    for name, value in (sites["lab"].cli_environment() | {"XDG_CONFIG_HOME": tmp_path}).items():
        monkeypatch.setenv(name, str(value))
    (tmp_path / "tiebeam").mkdir()
    (tmp_path / "tiebeam/client.yaml").write_text("{not what login writes\n")
    assert found_by_python() == "lab"


def test_python_finds_a_login_by_its_name(sites, shell, monkeypatch):
    shell(f"{login(sites['lab'])} --cluster lab")
    shell(login(sites["prod"]))
    monkeypatch.setenv("TIEBEAM_CLUSTER", "lab")
    assert found_by_python() == "lab"


def test_python_takes_the_login_to_any_member_of_its_cluster(make_cluster, shell, monkeypatch):
    cluster = make_cluster(3)
    cluster.client.config_set("app/site", "three")
    shell(login(cluster))
    for node in cluster.nodes:
        monkeypatch.setenv("TIEBEAM_URL", node.url)
        assert found_by_python() == "three"


@pytest.mark.parametrize(
    ("url", "ca"), [("lab", "lab"), ("lab", None), ("lab", "prod"), ("prod", "lab"), (None, "lab")]
)
def test_python_sends_the_kept_token_to_no_other_cluster(sites, shell, monkeypatch, url, ca):
    sent = []

    def refuse(_, request):
        sent.append(request.headers.get("authorization"))
        return httpx.Response(401)

    shell(login(sites["prod"]))
    if url:
        monkeypatch.setenv("TIEBEAM_URL", sites[url].nodes[0].url)
    if ca:
        monkeypatch.setenv("TIEBEAM_CA", str(sites[ca].ca_file))
    # A real node would refuse a foreign token too, and a failed handshake would hide it.
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", refuse)
    with tiebeam.Client() as client, pytest.raises(tiebeam.LoginFailed):
        client.state()
    assert set(sent) == {None}


def test_python_takes_further_members_from_a_variable(sites, shell, monkeypatch):
    dead = [f"https://{own_address()}:{PORT}" for _ in range(2)]
    named = {"TIEBEAM_URL": dead[0], "TIEBEAM_MEMBERS": f"{dead[1]},{sites['lab'].nodes[0].url}"}
    for name, value in (sites["lab"].cli_environment() | named).items():
        if "HOME" not in name:
            monkeypatch.setenv(name, value)
    assert found_by_python() == "lab"


def test_a_user_in_the_variables_beats_the_user_of_the_login(sites, shell, monkeypatch):
    sites["prod"].user("alice", "exausers")
    shell(login(sites["prod"]))
    alice = {"TIEBEAM_USER": "alice", "TIEBEAM_PASSWORD_FILE": str(sites["prod"].password_file)}
    assert "alice" in shell("whoami", **alice)
    for name, value in alice.items():
        monkeypatch.setenv(name, value)
    with tiebeam.Client() as client:
        assert client.info(client.exec("node_list").job_id)["user"] == "alice"


@pytest.mark.parametrize("place", ["login", "variables"])
def test_python_takes_the_token_file_of_a_variable(sites, shell, monkeypatch, tmp_path, place):
    cluster, user = sites["prod"], f"robot-{place}"
    (tmp_path / "token").write_text(cluster.user(user, "exausers").login().token + "\n")
    if place == "login":
        shell(login(cluster))
    else:
        for name, value in cluster.cli_environment().items():
            monkeypatch.setenv(name, value)
    monkeypatch.setenv("TIEBEAM_TOKEN_FILE", str(tmp_path / "token"))
    with tiebeam.Client() as client:
        assert client.info(client.exec("node_list").job_id)["user"] == user


def test_python_completes_the_names_of_jobs(sites):
    listed = {line.split()[0] for line in sites["lab"].cli("jobs").stdout.splitlines()}
    assert "node_list" in listed
    assert {name for name in dir(sites["lab"].connect().jobs) if name[0] != "_"} == listed
