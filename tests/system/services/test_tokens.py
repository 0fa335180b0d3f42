"""API tokens, permits for paths, and secrets that a service reads."""

import contextlib
import itertools
import json
import secrets
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.buckets import problems, session
from lab.cluster import PASSWORD, PATIENCE, Node, new_id, wait_for

JOBS = "get set merge delete log diff blame undo"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


def new_account(cluster, paths=None, group="exausers", ttl_s=None, **permit):
    """Returns the name and the token of a new user without a password."""
    number = new_id()
    name = f"ci.{number}@example.org"
    cluster.output("user_create", username=name, userid=number, group=group, login_enabled=True)
    if paths:
        may = [f"config_{job}" for job in JOBS.split()]
        cluster.output("permit_issue", permit, to=name, may=may, paths=paths)
    return name, cluster.output("token_create", username=name, name="ci", ttl_s=ttl_s)["token"]


def connect(cluster, token):
    urls = [node.url for node in cluster.nodes]
    return tiebeam.Client(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)


def statuses(cluster, token):
    """`/metrics` is answered by each node itself."""
    headers = {"Authorization": f"Bearer {token}"}
    with session(cluster) as http:
        nodes = (node for node in cluster.nodes if node.running)
        return [http.get(f"{node.url}/metrics", headers=headers).status_code for node in nodes]


def files_with(cluster, text):
    found = []
    for path in cluster.folder.rglob("*"):
        with contextlib.suppress(OSError):
            found += [path] if text.encode() in path.read_bytes() else []
    return found


def test_a_holder_finds_the_marker_nowhere(cluster):
    marker, admin = f"marker{secrets.token_hex(8)}", cluster.client
    _, token = new_account(cluster, "app/web")
    seen = []

    def ask(method, *params):
        try:
            seen.append(holder.call(method, list(params)))
        except tiebeam.RpcError as error:
            seen.append([type(error).__name__, str(error)])
        return seen[-1]

    def run(job, **params):
        return ask("job_exec", job, {"params": params})

    with connect(cluster, token) as holder:
        cursor = ask("events", {"path": "app/web"}, 0)[-1]["cursor"]
        both = {"web": {"port": 1}, "other": {marker: marker}, "web2": marker}
        first = admin.config_merge("app", both, reason=marker)
        other = admin.config_set(f"app/other/{marker}", f"{marker}2", reason=marker)
        waiting = {"path": f"app/other/{marker}", "value": marker}
        admin.exec("config_set", waiting, confirm_within_s=3600, reason=marker)
        admin.config_set("app/web/port", 2)
        assert run("config_get", path="app/web")["result_output"] == {"port": 2}
        for path in ("", "app", "app/other", "app/web2", "users"):
            for job in ("config_get", "config_log", "config_blame", "config_delete"):
                assert run(job, path=path)[0] == "Forbidden", (job, path)
            assert run("config_merge", path=path, value={"web": {}})[0] == "Forbidden"
            assert ask("events", {"path": path}, 0)[0] == "Forbidden"
            assert ask("values", {"paths": ["app/web", path]})[0] == "Forbidden"
            run("what_happened", about=path or None)
        assert len(run("config_log", path="app/web", values=True)["result_output"]) == 2
        assert [it["path"] for it in run("config_diff", **{"from": 1})["result_output"]] == [
            "app/web"
        ]
        run("config_blame", path="app/web")
        for change in (first, other):
            assert run("config_undo", revision=change.revision)["result_name"] == "DECLINED"
            for method in ("job_info", "job_result", "job_file"):
                ask(method, change.job_id)
        own = run("config_set", path="app/web/port", value=3)["result_revision"]
        assert run("config_undo", revision=own)["result_name"] == "OK"
        events = ask("events", {"path": "app/web", "since": cursor}, 0)[:-1]
        assert [it["revision"] for it in events] == [first.revision, own - 1, own, own + 1]
        ask("events", {"jobs": "all", "since": cursor}, 0)
        ask("job_history", {})
        for job in holder.job_list():
            if holder.call("job_desc", [job])[1][7] == "read":
                run(job)
        assert run("device_list")[0] == "Forbidden"
    hits = [answer for answer in seen if marker in json.dumps(answer)]
    print(f"{len(seen)} answers and errors, {len(hits)} with the marker")
    assert not hits


def test_a_revoked_or_expired_token_gets_401_on_every_node(cluster):
    name, token = new_account(cluster, group="monitor")
    _, short = new_account(cluster, group="monitor", ttl_s=1)
    wait_for("every node knows it", lambda: statuses(cluster, token) == [200] * 3)
    cluster.output("user_passwd", username=name, password=PASSWORD)
    assert statuses(cluster, token) == [200] * 3
    assert statuses(cluster, token[:-2] + "xx") == [401] * 3

    def listed():
        return next(row for row in cluster.output("token_list") if row["user"] == name)

    token_id = wait_for("the last use", lambda: listed()["last_used"] and listed()["id"])
    cluster.output("token_revoke", username=name, name="ci")
    for ended in (token, short):
        wait_for("401", lambda ended=ended: statuses(cluster, ended) == [401] * 3)
    wait_for("the history", lambda: f"token {token_id}" in cluster.cli("history").stdout)


def test_a_token_ends_with_its_account(cluster):
    for job, params in [("user_modify", {"login_enabled": False}), ("user_delete", {})]:
        name, token = new_account(cluster, group="monitor")
        cluster.output(job, params, username=name)
        again = {"username": name, "login_enabled": True}
        if job == "user_delete":
            cluster.output("user_create", again, userid=new_id(), group="monitor")
        cluster.output("user_modify", again)
        assert statuses(cluster, token) == [401] * 3


def test_a_token_gives_no_further_logins(cluster):
    name, token = new_account(cluster, group="exaadm")
    password = {"username": name, "password": PASSWORD}
    with connect(cluster, token) as client:
        for job, params in [
            ("token_create", {"name": "more"}),
            ("user_passwd", password),
            ("user_create", password | {"username": "x", "userid": 1, "group": "exaadm"}),
            (
                "schedule_add",
                {"name": "x", "cron": "@daily", "job": "user_passwd", "params": password},
            ),
        ]:
            with pytest.raises(tiebeam.Forbidden, match="API token"):
                client.exec(job, params)
        with pytest.raises(tiebeam.Forbidden, match="console"):
            client.call("console_code", [])
        made = client.exec("node_token")
        assert made.output["token"] == {"secret": "withheld"}
        headers = client.info(made.job_id)["request"]["headers"]
        assert headers["authorization"] == f"Bearer {name} (token ci)"


def test_limits_and_the_warning_before_an_expiry(cluster):
    name, _ = new_account(cluster)
    cluster.output("general_settings", changes={"login": {"token_ttl_s_max": 14 * 86400 + 1}})
    for params, field in [({"name": "ci"}, "name"), ({"name": "b", "ttl_s": 0}, "ttl_s")]:
        with pytest.raises(tiebeam.InvalidParameter) as refusal:
            cluster.output("token_create", params, username=name)
        assert refusal.value.field == field
    with connect(
        cluster, cluster.output("token_create", username=name, name="b")["token"]
    ) as client:
        assert [row["name"] for row in client.exec("token_list").output] == ["b", "ci"]
        with pytest.raises(tiebeam.Forbidden):
            client.exec("token_revoke", {"username": "admin", "name": "ci"})
    wait_for(
        "the warning", lambda: "expire within 14 days: 1" in problems(cluster, cluster.master())
    )
    cluster.output("general_settings", changes={"login": {"token_ttl_s_max": None}})


def test_only_a_permit_with_reveal_reads_a_secret(cluster, tmp_path):
    secret = secrets.token_hex(12)
    cluster.output("config_schema_set", path="app/db/password", schema={"secret": True})
    cluster.client.config_set("app/db", {"password": secret, "port": 1})
    reader, token = new_account(cluster, "app/db", reveal=True)
    with (
        connect(cluster, token) as client,
        connect(cluster, new_account(cluster, "app/db")[1]) as blind,
    ):
        assert client.config_get("app/db", reveal=True) == {"password": secret, "port": 1}
        assert client.config_set("app/db/password", secret).revision is None
        with pytest.raises(tiebeam.Forbidden):
            blind.config_get("app/db", reveal=True)
        assert blind.config_set("app/db/password", secret).revision
        params = {"path": "app/db", "reveal": True}
        for call in (
            lambda: client.start("config_get", params),
            lambda: client.exec("config_get", params, volatile=True),
            lambda: client.exec("config_get", params | {"revision": 1}),
        ):
            with pytest.raises(tiebeam.InvalidParameter, match="reveal"):
                call()
        job = client.exec("config_get", params).job_id
        assert secret not in str([client.result(job).output, client.info(job)])
    (tmp_path / "token").write_text(token + "\n")
    printed = cluster.cli("--token-file", tmp_path / "token", "config", "get", "app/db", "--reveal")
    assert secret in printed.stdout
    cluster.output("bucket_add", bucket_name="b", public=False, write_password=PASSWORD)
    everything = json.dumps(cluster.client.config_get(reveal=True))
    assert secret in everything and PASSWORD not in everything
    wait_for("the record", lambda: "secret_read" in cluster.cli("history", "--by", reader).stdout)
    holders = files_with(cluster, secret) + files_with(cluster, token.split("_", 2)[2])
    print(f"files with the revealed secret or the token: {holders}")
    assert not holders


def test_both_clients_wait_for_a_change(cluster, tmp_path):
    _, token = new_account(cluster, "app/wait")
    (tmp_path / "token").write_text(token)
    argv = ["--token-file", tmp_path / "token", "config", "get", "app/wait/value", "--wait"]
    with connect(cluster, token) as client, ThreadPoolExecutor() as pool:
        assert client.config_watch("app/wait/value", None, timeout=0) is None
        waits = [pool.submit(client.config_watch, "app/wait/value", None, timeout=PATIENCE)]
        waits.append(pool.submit(lambda: int(cluster.cli(*argv).stdout)))
        # The command line may read any of these values as its first.
        values = itertools.count(1)
        wait_for(
            "both return",
            lambda: (
                cluster.client.config_set("app/wait/value", next(values))
                and all(wait.done() for wait in waits)
            ),
        )
        assert all(wait.result() >= 1 for wait in waits)


def test_a_token_works_after_a_failover_and_a_removal(make_cluster):
    cluster = make_cluster(3)
    _, token = new_account(cluster, "app/web")
    cluster.nodes.append(Node(cluster.folder, 14))
    cluster.join(cluster.nodes[3])
    with connect(cluster, token) as client:
        client.config_set("app/web/port", 1)
        dead = cluster.master()
        dead.kill9()
        client.config_set("app/web/port", 2)
        login = cluster.connect().login().token
        removed = cluster.exec("node_remove", nid=dead.id, force=True).check()
        assert "API tokens" in str(removed.warnings)
        wait_for("the new cluster key ends logins", lambda: set(statuses(cluster, login)) == {401})
        print("after failover, removal and a new cluster key:", client.config_get("app/web"))
        assert client.config_get("app/web") == {"port": 2}
