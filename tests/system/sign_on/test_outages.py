"""An LDAP directory that is dead, hangs or is set up wrongly."""

import base64
import collections
import contextlib
import json
import socketserver
import ssl
import statistics
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from http.client import HTTPSConnection

import pytest
import tiebeam

from lab.buckets import problems, session
from lab.cluster import PASSWORD, PATIENCE, need, own_address, wait_for
from lab.late_link import Relay
from lab.neighbour import certificate, printed_by
from lab.slapd import PORTS, open_slapd
from lab.time_limits import time_limit
from lab.watchers import metrics
from sign_on.logins import log_in, rpc, status, token_status

CALL = {"jsonrpc": "2.0", "id": 1, "method": "user_state", "params": []}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.mark.parametrize("fault", ["dead", "refused account", "unknown authority"])
def test_a_failing_directory_is_a_503_and_a_problem_and_ends_no_session(
    cluster, slapd, fault, tmp_path
):
    [node], name = cluster.nodes, slapd.person("staff")
    cluster.output("user_ldap_set", slapd.settings())
    token = log_in(cluster, name, slapd.password)
    certificate(tmp_path, slapd.host)
    mistake, advice = {
        "dead": ({"urls": [f"ldaps://{own_address()}"]}, "refused"),
        "refused account": ({"password": "stale"}, "`bind_dn` or its password"),
        "unknown authority": ({"authority": (tmp_path / "authority.pem").read_text()}, "certif"),
    }[fault]
    cluster.output("user_ldap_set", slapd.settings(**mistake))
    assert status(cluster, name, slapd.password) == 503
    answer = rpc(cluster, "user_login", name, slapd.password)
    assert answer.status_code == 503 and "LDAP directory fails" in answer.text
    assert (token_status(cluster, token), status(cluster, "admin", PASSWORD)) == (200, 200)
    wait_for("the problem", lambda: "LDAP directory fails" in problems(cluster, node))
    assert metrics(cluster, node)['sign_on_failing{source="ldap"}'] == 1
    tested = cluster.exec("user_ldap_test")
    assert not tested.ok and advice in tested.output[0]["error"]


def test_both_clients_blame_the_directory_and_not_the_master(cluster, slapd):
    cluster.output("user_ldap_set", slapd.settings(urls=[f"ldaps://{own_address()}"]))
    with pytest.raises(tiebeam.TooBusy, match="LDAP directory fails"):
        cluster.connect("jane").exec("node_state")
    assert "LDAP directory fails" in cluster.cli("whoami", user="jane", check=False).stderr


@contextlib.contextmanager
def stranger(host, answer, tls=None):
    """A server that sends these bytes to each client. Yields its port, and its connections."""
    seen = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            seen.append(self.client_address)
            with contextlib.suppress(OSError):
                line = tls.wrap_socket(self.request, server_side=True) if tls else self.request
                while line.recv(4096):
                    line.sendall(answer)

    with socketserver.ThreadingTCPServer((host, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        yield server.server_address[1], seen
        server.shutdown()


def server_tls(folder):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
    return tls


@pytest.mark.long
def test_a_silent_server_is_skipped_and_then_goes_last(cluster, slapd):
    with stranger(slapd.host, b"") as (port, seen):
        urls = [f"ldaps://{slapd.host}:{port}", slapd.url()]
        cluster.output("user_ldap_set", slapd.settings(urls=urls))
        assert status(cluster, slapd.person("staff"), slapd.password) == 200
        assert seen
        for _ in range(3):
            assert status(cluster, slapd.person("staff"), slapd.password) == 200
        # The master's check may have tried it beside the first login.
        assert len(seen) <= 2


def test_a_server_that_fails_after_it_was_replaced_is_no_problem(cluster, slapd):
    with stranger(slapd.host, b"") as (port, seen), ThreadPoolExecutor(1) as pool:
        cluster.output("user_ldap_set", slapd.settings(urls=[f"ldaps://{slapd.host}:{port}"]))
        wait_for("the master's check", lambda: seen)
        login = pool.submit(status, cluster, "jane", "secret")
        wait_for("the login", lambda: len(seen) > 1)
        cluster.output("user_ldap_set", slapd.settings())
        assert login.result() == 503
    assert metrics(cluster, cluster.master())['sign_on_failing{source="ldap"}'] == 0


@pytest.mark.parametrize("answer", ["3005 020101 6100", "3003 020101", "485454502f312e31"])
@pytest.mark.parametrize("scheme", ["ldap", "ldaps"])
def test_a_malformed_answer_fails_only_that_server(cluster, slapd, scheme, answer):
    tls = server_tls(slapd.folder) if scheme == "ldaps" else None
    with stranger(slapd.host, bytes.fromhex(answer) * 20, tls) as (port, _):
        urls = [f"{scheme}://{slapd.host}:{port}", slapd.url()]
        cluster.output("user_ldap_set", slapd.settings(urls=urls))
        assert status(cluster, slapd.person("staff"), slapd.password) == 200


def test_a_certificate_without_alternative_names_is_explained(cluster, slapd, tmp_path):
    new = "req -x509 -nodes -newkey rsa:2048 -keyout key.pem -out cert.pem"
    new += f" -subj /CN={slapd.host} -addext basicConstraints=CA:FALSE"
    signer = ["-CA", slapd.folder / "authority.pem", "-CAkey", slapd.folder / "authority.key"]
    printed_by(need("openssl"), *new.split(), *signer, cwd=tmp_path)
    with stranger(slapd.host, b"", server_tls(tmp_path)) as (port, _):
        cluster.output("user_ldap_set", slapd.settings(urls=[f"ldaps://{slapd.host}:{port}"]))
        assert "alternative names" in cluster.exec("user_ldap_test").description


def self_signed(folder, host):
    new = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout key.pem"
    new += f" -out cert.pem -subj /CN=directory -addext subjectAltName=IP:{host}"
    printed_by(need("openssl"), *new.split(), cwd=folder)
    (folder / "authority.pem").write_text((folder / "cert.pem").read_text())


def test_a_self_signed_certificate_counts_if_it_is_the_authority(cluster, tmp_path):
    with open_slapd(tmp_path, certify=self_signed) as slapd:
        cluster.output("user_ldap_set", slapd.settings(urls=[slapd.url(), slapd.url("ldap")]))
        cluster.output("user_ldap_test")
        assert status(cluster, slapd.person("staff", name="sam"), slapd.password) == 200
        self_signed(tmp_path, slapd.host)
        lookalike = (tmp_path / "authority.pem").read_text()
        cluster.output("user_ldap_set", slapd.settings(authority=lookalike))
        assert "`authority`" in cluster.exec("user_ldap_test").description


def test_a_self_signed_certificate_needs_the_servers_name(cluster, tmp_path):
    with open_slapd(tmp_path, certify=lambda at, _: self_signed(at, own_address())) as slapd:
        cluster.output("user_ldap_set", slapd.settings())
        assert "not valid for name" in cluster.exec("user_ldap_test").description
        assert 'BIND dn="cn=reader' not in slapd.log.read_text()


@pytest.mark.long
def test_a_distant_directory_serves_64_mapped_groups(cluster, slapd):
    name = slapd.person()
    groups = {"exaadm": [slapd.group(f"team{number}") for number in range(63)]}
    groups["monitor"] = [slapd.group("team30b", name)]
    with Relay(slapd.host, hidden_port=PORTS["ldaps"]) as relay:
        relay.delay_s = 0.15
        urls = [f"ldaps://{relay.host}:{relay.port}"]
        cluster.output("user_ldap_set", slapd.settings(urls=urls, groups=groups))
        assert cluster.output("user_ldap_test", username=name)[0]["groups"] == ["monitor"]
        began = time.monotonic()
        assert status(cluster, name, slapd.password) == 200
        print(
            f"a login with 64 groups, at 150 ms for each answer: {time.monotonic() - began:.1f} s"
        )


@pytest.mark.long
@pytest.mark.timed
def test_local_users_work_while_the_directory_hangs_under_200_logins(cluster, slapd):
    cluster.output("user_ldap_set", slapd.settings(recheck_s=5))
    cluster.user("local", "exausers")
    url = cluster.master().url

    def median_call_s(http, goes_on):
        times = []
        while goes_on(times):
            began = time.perf_counter()
            http.post(url, json=CALL, auth=("admin", PASSWORD)).raise_for_status()
            times.append(time.perf_counter() - began)
            time.sleep(0.005)
        return statistics.median(times)

    tls = ssl.create_default_context(cafile=cluster.ca_file)
    address = cluster.master().address
    # A node drops connections beyond its limit of handshakes from one address.
    handshakes = threading.Semaphore(8)

    def log_in_by_directory(number):
        login = base64.b64encode(f"person{number}:secret".encode()).decode()
        with contextlib.closing(HTTPSConnection(address, context=tls, timeout=PATIENCE)) as line:
            with handshakes:
                line.request("POST", "/", json.dumps(CALL), {"Authorization": f"Basic {login}"})
            return line.getresponse().status

    with session(cluster) as http, ThreadPoolExecutor(200) as pool:
        usual_s = median_call_s(http, lambda times: len(times) < 200)
        with slapd.hanging():
            logins = [pool.submit(log_in_by_directory, number) for number in range(200)]
            # This password is not cached, so it needs a slot of the throttle.
            assert status(cluster, "local", PASSWORD) == 200
            loaded_s = median_call_s(
                http, lambda times: not times or not all(map(Future.done, logins))
            )
    answers = collections.Counter(login.result() for login in logins)
    print(f"{answers}; a local call: {usual_s * 1000:.2f} ms, then {loaded_s * 1000:.2f} ms")
    assert answers == {503: 200} and loaded_s <= time_limit(2 * usual_s)
    wait_for("no problem", lambda: "LDAP" not in problems(cluster, cluster.master()))
