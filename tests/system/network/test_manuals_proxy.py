"""The nginx of the manual passes over a node without a master, and repeats only what is safe."""

import contextlib
import os
import ssl
import time

import httpx
import pytest

from lab.buckets import ADMIN, add_bucket
from lab.cluster import PATIENCE, own_address, wait_for
from lab.devices import new_name
from lab.nginx import manuals_proxy, proxied
from network.calls import admin_token_file
from network.clients import Clients, beside, new_path
from network.wire import request, websocket_subscription

RPC_PATHS = ["/", "/rpc", "/rpc2", "/RPC2", "/rest"]
# How long a node holds a call while it waits for a master.
MASTER_WAIT_S = 6


@pytest.fixture(scope="module")
def settings():
    return {"rpc.on_follower": "forward"}


@contextlib.contextmanager
def behind_nginx(cluster, folder, nodes, path=""):
    """Yields an HTTP client for the proxy, and `Clients` that trust no node."""
    ca = folder / "authority.pem"
    with manuals_proxy(folder, [node.address for node in nodes], path) as url:
        cluster.output("general_settings", changes={"console": {"public_url": url}})
        options = {"base_url": url, "auth": ADMIN, "trust_env": False, "timeout": PATIENCE}
        with (
            httpx.Client(verify=ssl.create_default_context(cafile=ca), **options) as http,
            Clients(cluster, folder, [url], ca) as clients,
        ):
            yield http, clients


def lose(fault, cluster, http, node, others):
    # A node that is cut off before it has the public URL refuses each request of the proxy.
    wait_for("the first node has the public URL", lambda: http.get("/master").is_success)
    if fault == "removed":
        cluster.is_spoilt = True
        cluster.output("node_remove", nid=node.id)
    else:
        cluster.network.isolate(node)
    cluster.master_among(others)
    node.wait_no_master()


def create(path):
    """A second job for the same call would end in a conflict."""
    return {"path": path, "value": "blue", "expect_revision": 0}


@pytest.mark.parametrize("path", ["", "/tiebeam"])
def test_a_large_file_and_a_websocket_pass(cluster, tmp_path, path):
    bucket, content, source = new_name(), os.urandom(2 << 20), tmp_path / "source"
    add_bucket(cluster, bucket)
    source.write_bytes(content)
    with behind_nginx(cluster, tmp_path, cluster.roles(), path) as (http, clients):
        http.put(f"/files/{bucket}/http", content=content).raise_for_status()
        names = ["http"]
        # The clients take no URL with a path.
        if not path:
            clients.python().upload(source, f"{bucket}/python")
            clients.cli("bucket", "put", source, f"{bucket}/rust").result(PATIENCE)
            names += ["python", "rust"]
        for name in names:
            assert http.get(f"/files/{bucket}/{name}").content == content
        with websocket_subscription(clients.urls[0], clients.ca, {"jobs": "all"}):
            pass


@pytest.mark.parametrize("fault", ["cut off", pytest.param("removed", marks=pytest.mark.long)])
def test_both_clients_pass_over_a_first_node_without_a_master(cluster, tmp_path, fault):
    first, *others = nodes = cluster.roles()
    with behind_nginx(cluster, tmp_path, nodes) as (http, clients):
        lose(fault, cluster, http, first, others)
        client, paths = clients.python(timeout=PATIENCE), [new_path(), new_path()]
        patient = ["--retry-for", PATIENCE, "config"]
        change = clients.cli(*patient, "set", paths[1], "blue")
        client.exec("config_set", create(paths[0]))
        change.result(2 * PATIENCE)
        assert clients.cli(*patient, "get", paths[0], read=str.strip).result(2 * PATIENCE) == "blue"
        assert client.config_get(paths[1]) == "blue"
        assert client.values(paths)["paths"][paths[1]]["value"] == "blue"
        assert first.running


def test_only_the_paths_of_rpc_pass_over_it_and_soon_without_a_delay(cluster, tmp_path):
    master, first, other = cluster.roles()
    with behind_nginx(cluster, tmp_path, [first, master, other], "/tiebeam") as (http, _):
        lose("cut off", cluster, http, first, [master, other])

        def change(target):
            body = request("job_exec", "config_set", {"params": create(new_path())})
            if target == "/rest":
                body = {"method": "job_exec", "job": "config_set", "params": body["params"][1]}
            return http.post(target, json=body)

        def is_passed_over_at_once():
            # Until the node notices the cut, it forwards a call, whose outcome is then unknown.
            began = time.monotonic()
            return "Success" in change("/").text and time.monotonic() - began < MASTER_WAIT_S - 1

        wait_for("a call that is not held", is_passed_over_at_once)
        for target in RPC_PATHS:
            answer = change(target)
            assert answer.status_code == 200 and "Success" in answer.text, (target, answer.text)
        assert http.get("/api/v1/values/app").status_code == 503


@pytest.mark.parametrize("fault", ["cut off", pytest.param("killed", marks=pytest.mark.long)])
def test_a_post_that_loses_its_master_runs_at_most_once(cluster, tmp_path, fault):
    name, runs = new_name(), tmp_path / "runs"
    runs.touch()
    program = {"on": "member", "acts": True, "argv": ["/bin/sh", "-c", f"echo >> {runs}"]}
    cluster.output("device_define", {"what": "program", "name": name, "as": program})
    first, *_ = nodes = cluster.roles()
    cluster.output("device_set", devices=name, address=own_address())
    login = {"Authorization": f"Bearer {admin_token_file(cluster).read_text()}"}
    query = {"task_name": name, "tc_worker_id": name}
    with behind_nginx(cluster, tmp_path, nodes) as (http, _):
        http.get("/master").raise_for_status()
        # The others get the job and elect a master that runs it, but the first never hears of that.
        cluster.network.isolate(first, outgoing=False)
        post = beside(http.post, "/api/v1/jobs", params=query, headers=login, auth=None)
        if fault == "killed":
            wait_for("the job has run", lambda: post.done() or runs.read_text())
            first.kill9()
        answer = post.result(PATIENCE)
        [(*_, tried)] = wait_for("its log", lambda: proxied(tmp_path)[1:])
    assert answer.status_code in (502, 503) and tried == [first.address], (answer.text, tried)
    client = cluster.connect()
    cluster.network.heal()
    client.config_set(new_path(), 1)
    jobs = [record["job"] for record in client.job_history(name="device_run", device=name)]
    assert all(client.wait(job, PATIENCE) for job in jobs)
    print(f"{answer.status_code} {answer.text}: {len(jobs)} jobs, {len(runs.read_text())} runs")
    assert len(runs.read_text()) <= len(jobs) <= 1
