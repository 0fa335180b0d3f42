"""Logins through npm's `oidc-provider`, by RPC and at the command line."""

import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.buckets import problems
from lab.cluster import PATIENCE, own_address, program, wait_for
from lab.oidc import CLIENT_SECRET, new_verifier, open_provider
from lab.restore import back_up
from sign_on.logins import entry, files_with, finish, proof, rpc, status, token_status, with_token


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(2)


@pytest.fixture(scope="module")
def provider(cluster, tmp_path_factory):
    uris = [f"{node.url}/console/" for node in cluster.nodes]
    with open_provider(tmp_path_factory.mktemp("p"), uris) as provider:
        assert cluster.output("user_oidc_set", provider.settings()) == {"redirect_uris": uris}
        yield provider


@pytest.fixture(autouse=True)
def _usual_settings(cluster, provider):
    cluster.output("user_oidc_set", provider.settings())


def log_in(cluster, provider, subject):
    return finish(cluster, provider, subject).raise_for_status().json()["result"]["token"]


def test_another_node_finishes_a_login_and_its_code_works_once(cluster, provider):
    arguments = proof(cluster, provider, provider.person("Jane.Doe", "/ops", subject="id-1"))
    login = rpc(cluster, "oidc_finish", *arguments, node=cluster.nodes[1]).json()["result"]
    assert login["user"] == "jane.doe" and token_status(cluster, login["token"]) == 200
    user = entry(cluster, "jane.doe")
    assert (user["source"], user["group"]) == ("oidc", "exaadm")
    assert user["subject"] == f"{provider.issuer} id-1"
    assert rpc(cluster, "oidc_finish", *arguments).status_code == 401
    assert "invalid_grant" in cluster.master().log()
    assert status(cluster, "jane.doe", "") == 401
    for secret in (CLIENT_SECRET, arguments[0], arguments[1], login["token"][-40:]):
        assert files_with(cluster, secret) == []


def test_a_code_needs_its_verifier_and_an_address_of_the_cluster(cluster, provider):
    code, verifier, uri = proof(cluster, provider, provider.person("kim", "/staff"))
    assert rpc(cluster, "oidc_finish", code, verifier, "https://else.invalid/").status_code == 401
    assert rpc(cluster, "oidc_finish", code, new_verifier()[0], uri).status_code == 401
    assert rpc(cluster, "oidc_begin", "short").json()["error"]["data"]["field"] == "challenge"


def test_groups_change_at_a_login_and_the_subject_keeps_the_user(cluster, provider):
    old = log_in(cluster, provider, provider.person("ann", "/ops"))
    new = log_in(cluster, provider, provider.person("ann.new", "/staff", subject="ann"))
    assert [token_status(cluster, token) for token in (old, new)] == [401, 200]
    assert entry(cluster, "ann")["group"] == "exausers"
    refused = finish(cluster, provider, provider.person("ann", "/others"))
    assert refused.status_code == 401 and "none of the mapped groups" in refused.text
    assert token_status(cluster, new) == 401


def test_a_claim_that_was_there_and_is_absent_counts_as_no_groups(cluster, provider):
    token = log_in(cluster, provider, provider.person("dora", "/ops"))
    cluster.output("user_oidc_set", provider.settings(groups_claim="gruops"))
    assert "`gruops`" in finish(cluster, provider, "dora").text
    assert token_status(cluster, token) == 200
    cluster.output("user_oidc_set", provider.settings())
    refused = finish(cluster, provider, provider.person("dora"))
    assert refused.status_code == 401 and "`groups`" in refused.text
    assert token_status(cluster, token) == 401 and entry(cluster, "dora")["left"]
    assert finish(cluster, provider, provider.person("dora", "/ops")).is_success


def test_a_refusal_names_the_person_and_the_first_groups_that_came(cluster, provider):
    groups = ["ops", "choir\nsecond line", *(f"team-{number}" for number in range(500))]
    assert finish(cluster, provider, provider.person("erik", *groups)).status_code == 401
    [line] = [line for line in cluster.master().log().splitlines() if "choir" in line]
    assert 'user="erik"' in line and "team-0" in line and "team-499" not in line

    def kinds():
        return {record.get("audit") for record in cluster.client.history(user="erik")}

    wait_for("the record", lambda: "login_failed" in kinds())


@pytest.mark.parametrize(
    ("name", "reason"), [("admin", "somebody else"), ("root", "somebody else"), ("J D", "64")]
)
def test_a_refusal_after_a_valid_token_has_its_reason(cluster, provider, name, reason):
    refused = finish(cluster, provider, provider.person(name, "/ops", subject="stranger"))
    assert refused.status_code == 401 and reason in refused.text


def test_a_user_gets_no_api_token_and_is_disabled_by_a_lock_or_the_removal(cluster, provider):
    token = log_in(cluster, provider, provider.person("bob", "/ops"))
    with with_token(cluster, token) as own:
        for client in (own, cluster.client):
            with pytest.raises(tiebeam.InvalidParameter, match="OIDC"):
                client.exec("token_create", {"name": "ci", "username": "bob"})
    cluster.output("user_modify", username="bob", login_enabled=False)
    assert "has locked bob" in finish(cluster, provider, "bob").text
    cluster.output("user_modify", username="bob", login_enabled=True)
    token = log_in(cluster, provider, "bob")
    cluster.output("user_oidc_remove")
    assert token_status(cluster, token) == 401
    assert "no single sign-on" in rpc(cluster, "oidc_begin", new_verifier()[1]).text


def test_a_failing_provider_is_a_503_and_a_problem(cluster, provider):
    cluster.output("user_oidc_set", provider.settings(client_secret="stale"))
    assert finish(cluster, provider, provider.person("eve", "/ops")).status_code == 503
    assert "`client_secret` is refused" in cluster.master().log()
    for issuer in (f"https://{own_address()}", f"{provider.issuer}/"):
        cluster.output("user_oidc_set", provider.settings(issuer=issuer))
        assert "OIDC" not in problems(cluster, cluster.master())
        assert rpc(cluster, "oidc_begin", new_verifier()[1]).status_code == 503
        assert "OIDC provider has failed" in problems(cluster, cluster.master())
    assert f"`issuer` is {provider.issuer}/, but" in cluster.master().log()


def test_the_provider_is_reached_through_https_proxy(make_cluster, provider):
    with socket.create_server((own_address(), 0)) as proxy, ThreadPoolExecutor() as pool:
        proxy.settimeout(PATIENCE)
        host, port = proxy.getsockname()
        cluster = make_cluster(environment={"https_proxy": f"http://{host}:{port}", "no_proxy": ""})
        cluster.output("user_oidc_set", provider.settings())
        pool.submit(rpc, cluster, "oidc_begin", new_verifier()[1])
        with proxy.accept()[0] as line:
            line.settimeout(PATIENCE)
            assert line.recv(4096).startswith(f"CONNECT {provider.host}:".encode())


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("issuer", "http://id.invalid"),
        ("issuer", "https://id.invalid/.well-known/openid-configuration"),
        ("groups", {"root": "/ops"}),
        ("groups", {"nobody": "/ops"}),
        ("client_secret", ""),
    ],
)
def test_bad_settings_name_their_field(cluster, provider, field, value):
    with pytest.raises(tiebeam.InvalidParameter) as refused:
        cluster.exec("user_oidc_set", provider.settings(**{field: value}))
    assert refused.value.field == field


def test_the_command_line_reads_the_code_from_standard_input(cluster, provider, tmp_path):
    variables = {"HOME": str(tmp_path)}
    argv = [program("tiebeam"), "login", "--sso", "--url", cluster.nodes[1].url]
    argv += ["--ca", cluster.ca_file]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)

    def log_in_as(subject):
        with subprocess.Popen(argv, env=variables, text=True, **pipes) as process:
            url = next(line for line in process.stderr if line.startswith("https://"))
            return "".join(
                process.communicate(f" {provider.code(url.strip(), subject)}\n", PATIENCE)
            )

    assert "none of the mapped groups" in log_in_as(provider.person("outsider", "/others"))
    assert log_in_as(provider.person("carol", "/staff")).startswith("logged in as carol until")
    whoami = [program("tiebeam"), "whoami"]
    assert "carol" in subprocess.check_output(whoami, env=variables, text=True, timeout=PATIENCE)


@pytest.mark.long
def test_people_log_in_again_after_a_restore(make_cluster, tiebeamd, tmp_path):
    cluster = make_cluster()
    [node] = cluster.nodes
    with open_provider(tmp_path, [f"{node.url}/console/"]) as provider:
        cluster.output("user_oidc_set", provider.settings())
        subject = provider.person("lee", "/ops")
        before = log_in(cluster, provider, subject)
        user = entry(cluster, "lee")
        back_up(cluster, tiebeamd)()
        assert token_status(cluster, log_in(cluster, provider, subject)) == 200
    assert token_status(cluster, before) == 401 and entry(cluster, "lee") == user
