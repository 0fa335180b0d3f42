"""Deep input for the parsers that only a running node reaches. `tests/parsers` has the others."""

import contextlib
import json
import socketserver
import ssl
import threading

import pytest

from lab import oidc
from lab.cluster import own_address, wait_for
from lab.neighbour import certificate
from lab.records import wait_for_record
from limits.load import Rpc
from sign_on.logins import rpc

DEEP = 100_000
# A template's text has at most 60 KiB.
JINJA = {
    "brackets": ("{{" + "(" * 30_000 + "1" + ")" * 30_000 + "}}", "recursion"),
    "blocks": ("{%if a%}" * 3_500 + "{%endif%}" * 3_500, "recursion"),
    "signs": ("{{ " + "-" * 60_000 + "1 }}", "OK"),
    "calls": ("{{ a" + "()" * 30_000 + " }}", "OK"),
    "branches": ("{%if a%}" + "{%elif a%}" * 6_000 + "{%endif%}", "OK"),
    "targets": ("{% set " + "(" * 60_000 + " %}", "line 1"),
}


@pytest.fixture
def cluster(make_cluster):
    """Each test has its own node, because a failure ends the daemon."""
    return make_cluster(environment={"NO_PROXY": "*"})


def outcome(cluster, job, params=None, **more):
    """The refusal or the result as a text. The call is sent only once."""
    reply = Rpc(cluster).exec(job, (params or {}) | more)
    if error := reply.get("error"):
        return error["message"]
    return "{result_name}: {result_desc}".format_map(reply["result"])


def maps(depth):
    return json.loads('{"a":' * depth + "1" + "}" * depth)


def ber_sequences(depth):
    return b"".join(b"\x30\x83" + (5 * below).to_bytes(3) for below in reversed(range(depth)))


def ldap_settings(url):
    login = {"bind_dn": "cn=reader,dc=lab", "password": "of-the-reader"}
    return {"urls": [url], "base": "dc=lab", "groups": {"exausers": ["cn=staff,dc=lab"]}} | login


@contextlib.contextmanager
def answering(folder, scheme, answer):
    """Yields the URL and the authority of a server with one answer, which may depend on the URL."""
    host = own_address()
    certificate(folder, host)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):
                plain = self.request
                with plain if scheme == "ldap" else tls.wrap_socket(plain, True) as line:
                    while line.recv(65536):
                        line.sendall(answer)

    with socketserver.ThreadingTCPServer((host, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        url = f"{scheme}://{host}:{server.server_address[1]}"
        answer = answer(url) if callable(answer) else answer
        if scheme == "https":
            head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
            answer = head % len(answer) + answer
        try:
            yield url, (folder / "authority.pem").read_text()
        finally:
            server.shutdown()


@pytest.mark.parametrize("job", ["config_set", "config_merge"])
def test_path_and_value_share_one_limit_and_the_records_can_be_read(cluster, job):
    for names, levels in [(1, 31), (31, 1), (31, 58), (500, 58)]:
        said = outcome(cluster, job, path="app" + "/a" * names, value=maps(levels))
        assert "deeper than 32" in said, (names, levels)
    deepest = cluster.exec(job, path="app" + "/a" * 15, value=maps(16)).check()
    wait_for_record(cluster, deepest.job_id)
    cluster.nodes[0].restart()
    assert cluster.client.config_get("app") == maps(31)
    cluster.output("history_verify")


def test_schedules_nest_only_through_definitions(cluster):
    schedule = {"cron": "@yearly", "job": "node_list"}
    inner = {"job": "schedule_add", "params": schedule | {"name": "inner"}}
    assert "cannot add schedules" in outcome(cluster, "schedule_add", schedule | inner, name="s")
    for _ in range(14):
        params = {"definition": {"schedules": {"s": schedule}}}
        schedule = {"cron": "@yearly", "job": "cluster_apply", "params": params}
    assert outcome(cluster, "cluster_apply", params).startswith("OK")


def test_the_syntax_check_of_a_template_takes_the_deepest_texts(cluster):
    for name, (text, expected) in JINJA.items():
        files = {f"{cluster.folder}/{name}": {"text": text}}
        assert expected in outcome(cluster, "template_set", name=name, files=files, auto=False), (
            name
        )


def test_a_deep_filter_or_certificate_is_refused(cluster):
    settings = ldap_settings(f"ldaps://{own_address()}")
    deep = "(!" * 20_000 + "(a=b)" + ")" * 20_000
    assert "64 levels" in outcome(cluster, "user_ldap_set", settings, filter=deep)
    deep = ssl.DER_cert_to_PEM_cert(ber_sequences(9_000))
    assert "certificate" in outcome(cluster, "user_ldap_set", settings, authority=deep)


@pytest.mark.parametrize("scheme", ["ldap", "ldaps"])
def test_a_deep_ldap_answer_fails_only_that_server(cluster, tmp_path, scheme):
    with answering(tmp_path, scheme, ber_sequences(DEEP)) as (url, authority):
        cluster.output("user_ldap_set", ldap_settings(url), authority=authority)
        said = outcome(cluster, "user_ldap_test")
    assert said.startswith("FAILED") and url in said


def test_a_deep_bucket_listing_is_refused(cluster, tmp_path):
    root = (
        b'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">%b</ListBucketResult>'
    )
    with answering(tmp_path, "https", root % (b"<a>" * DEEP + b"</a>" * DEEP)) as (url, authority):
        volume = {"vol_type": "s3", "url": f"{url}/images", "authority": authority}
        cluster.output("remote_volume_add", volume, remote_volume_name="depot")
        said = outcome(cluster, "firmware_image_load", {"from": "s3://depot/bios/"})
    assert "list cannot be read" in said


def test_a_deep_id_token_is_refused(cluster, tmp_path):
    deep = oidc.base64url(b'{"alg": "RS256", "a": %b}' % (b"[" * 15_000 + b"]" * 15_000))

    def every_document(url):
        names = ["issuer", "authorization_endpoint", "token_endpoint", "jwks_uri"]
        document = dict.fromkeys(names, url) | {"keys": [], "id_token": f"{deep}.e30.AA"}
        return json.dumps(document).encode()

    with answering(tmp_path, "https", every_document) as (url, _):
        cluster.output("user_oidc_set", oidc.settings(url, tmp_path))
        console = f"{cluster.nodes[0].url}/console/"
        reply = rpc(cluster, "oidc_finish", "code", oidc.new_verifier()[0], console)
    assert reply.status_code == 401
    wait_for("the reason", lambda: "the ID token is not valid" in cluster.nodes[0].log())
