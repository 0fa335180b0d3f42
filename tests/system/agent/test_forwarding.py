"""Where the local agent sends a call, with which token, and for whom."""

import base64
import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from agent.local import Plain, turn_off
from consul.agents import administrator, step
from lab.cluster import PATIENCE, lacking, need, own_address
from lab.neighbour import prepared, printed_by
from lab.shell import Shell


def beside(agent, consul):
    return agent.start(agent.flags(f"--consul http://{consul.address} --keep service/"))


def test_keys_go_to_tiebeam_and_all_else_to_consul(cluster, agent, old):
    beside(agent, old)
    assert agent.consul("kv get shop/port") == "8443\n"
    assert agent.consul("catalog services") == "consul\n"
    agent.consul("kv put service/leader web1")
    agent.consul("kv put shop/host db1")
    assert old.pairs("") == {"service/leader": "web1"}
    assert cluster.client.config_get("app") == {"shop": {"host": "db1", "port": 8443}}
    assert list(agent.pairs("")) == ["shop/host", "shop/port"]
    assert agent.pairs("service") == {"service/leader": "web1"}
    assert agent.get("service%2Fleader?raw").text == "web1"

    assert agent.txn(step("set", "shop/a", "1"), step("set", "shop/b", "2")).status == 200
    assert agent.txn({"kv": {"verb": "delete", "key": "service/leader"}}).status == 200
    assert old.pairs("") == {} and cluster.client.config_get("app/shop/b") == "2"
    mixed = agent.txn(step("set", "shop/c", "3"), step("set", "service/c", "3"))
    locked = agent.call("PUT", f"shop/c?acquire={agent.session()}", "3")
    for refused in (mixed, locked):
        assert refused.status == 400 and "--keep" in refused.text
    assert old.pairs("") == {} and agent.get("shop/c").status == 404

    turn_off(cluster)
    assert "held" in agent.consul("lock service/nightly echo held")
    old.call("DELETE", "service/?recurse")


def test_without_consul_the_nodes_also_serve_locks(cluster, agent):
    agent.start()
    assert "held" in agent.consul("lock locks/nightly echo held")
    variables = agent.environment() | {"PYTHONPATH": str(prepared("consul") / "lib")}
    script = "import consul; print(consul.Consul().kv.get('shop/port')[1]['Value'].decode())"
    assert printed_by(sys.executable, "-c", script, env=variables, cwd=agent.cache) == "8443\n"
    url = f"http://{agent.address}/v1/kv/shop/port?raw"
    fetch = f"fetch('{url}').then(it => it.text()).then(console.log)"
    assert printed_by(need("node"), "-e", fetch) == "8443\n"


class Recorder(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.seen.append(f"{self.path} {self.headers}")
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def test_no_token_reaches_the_wrong_product(cluster, agent):
    own = administrator(cluster, cluster.master()).token
    cluster.client.config_set("app/pay/rate", 7)

    def ways(token):
        basic = base64.b64encode(f"admin:{token}".encode()).decode()
        yield "", {"X-Consul-Token": token}
        yield "", {"Authorization": f"Bearer {token}"}
        yield "", {"Authorization": f"Basic {basic}"}
        yield f"&token={token}", {}

    with ThreadingHTTPServer((own_address(), 0), Recorder) as consul:
        consul.seen = []
        threading.Thread(target=consul.serve_forever, args=[0.1], daemon=True).start()
        beside(agent, Plain(*consul.server_address))
        for token, status in ((own, 200), ("old-token", 403)):
            for query, headers in ways(token):
                assert agent.call("GET", f"pay/rate?raw{query}", headers=headers).status == status
                assert agent.call("GET", f"shop/port?raw{query}", headers=headers).text == "8443"
                assert (
                    agent.call("GET", f"/v1/catalog/nodes?a{query}", headers=headers).status == 200
                )
        consul.shutdown()
    assert not any("tba_" in it or "Basic" in it for it in consul.seen[:4])
    assert all("old-token" in it or "Basic" in it for it in consul.seen[4:])
    assert agent.service.token not in str(consul.seen) and len(consul.seen) == 8
    turn_off(cluster)
    assert agent.call("GET", "shop/port?raw", headers={"X-Consul-Token": own}).status == 500
    assert agent.get("pay/rate?raw").status == 500 and agent.get("shop/port?raw").text == "8443"


def test_another_user_gets_no_value_without_a_token_of_their_own(agent, old):
    if os.geteuid():
        lacking("root, to call as another user")

    def call_as(user, target, *more):
        argv = [need("curl"), "-s", "--noproxy", "*", f"http://{agent.address}/v1/{target}", *more]
        return subprocess.run(
            argv, user=user, capture_output=True, text=True, timeout=PATIENCE
        ).stdout

    agent.start(f"--listen {agent.address} --users daemon --consul http://{old.address}")
    assert call_as("daemon", "kv/shop/port?raw") == call_as("root", "kv/shop/port?raw") == "8443"
    refusal = "the user nobody is not in --users of tiebeam agent"
    assert (
        call_as("nobody", "kv/shop/port?raw") == call_as("nobody", "kv/shop/a", "-XPUT") == refusal
    )
    assert (
        call_as("nobody", "kv/shop/port?raw", "-H", f"X-Consul-Token: {agent.service.token}")
        == "8443"
    )
    assert "consul" in call_as("nobody", "catalog/services")


def test_a_request_of_a_web_page_is_refused(agent, old):
    beside(agent, old)
    for target in ("shop/port", "/v1/catalog/services"):
        for headers in ({"Host": "evil.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "none"}):
            assert agent.call("GET", target, headers=headers).status == 403
        for host in ("localhost:8500", "[::1]:8500", "127.0.0.1"):
            assert agent.call("GET", target, headers={"Host": host}).status == 200


def test_a_wrong_start_names_its_cause(agent, tmp_path):
    shell = Shell(agent.variables)
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o777)
    for flags, status, cause in [
        ("", 2, "--users"),
        ("--users all --listen 0.0.0.0:8500", 2, "loopback"),
        ("--users nobody-at-all", 2, "nobody-at-all"),
        ("--users all --keep service/", 2, "--consul"),
        ("--users all --consul http://127.0.0.1:8510 --keep service/,", 2, "is empty"),
        ("--users all --consul https://consul:8501", 2, "http://HOST:PORT"),
        (f"--users all --listen {agent.address} --consul http://{agent.address}", 2, "own address"),
        (f"--users all --cache {shared}", 2, "another user can write it"),
        (f"--users all --cache {agent.token_file}", 2, str(agent.token_file)),
    ]:
        assert cause in shell(f"agent {flags}", status), flags
    assert "TIEBEAM_TOKEN_FILE" in shell("agent --users all", 2, TIEBEAM_TOKEN_COMMAND="true")
    agent.start()
    assert "another agent uses it" in shell(f"agent {agent.flags()}", 2)
    assert "in use" in shell(f"agent --users all --listen {agent.address}", 1)


def test_an_import_names_the_lock_keys_that_it_leaves_out(cluster, tmp_path):
    texts = {"shop/host": b"db1", "locks/nightly/.lock": b"\xff"}
    entries = [
        {"key": key, "flags": 0, "value": base64.b64encode(it).decode()}
        for key, it in texts.items()
    ]
    (file := tmp_path / "export.json").write_text(json.dumps(entries))
    ended = cluster.cli("config", "import", file, "--path", "app", "--yes")
    assert "left out" in ended.stderr and "locks/nightly/.lock" in ended.stderr
    assert cluster.client.config_get("app") == {"shop": {"host": "db1", "port": 8443}}
