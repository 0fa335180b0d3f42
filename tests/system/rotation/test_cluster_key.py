"""A new cluster key, by `cluster_key_rotate` and by the removal of a node."""

import json

import pytest
import tiebeam

from lab.approvals import in_hours
from lab.buckets import session
from lab.cluster import PASSWORD, Cluster, Node, new_id, program, wait_for
from lab.releases import daemon_of
from lab.restore import back_up
from lab.shell import Shell
from lab.watchers import Service, wait_for_watchers
from rotation.callers import wait_for_new_user


@pytest.fixture(scope="module", params=[pytest.param(1, marks=pytest.mark.long), 3])
def cluster(request, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("c"), request.param) as cluster:
        yield cluster


def key_info(cluster):
    return cluster.output("cert_info")["cluster_key"]


def key_file(node):
    return (node.data / "keys/cluster.key").read_text()


def rotate(cluster):
    return cluster.output("cluster_key_rotate")


def add_secret(cluster, path):
    cluster.output("config_schema_set", path=path, schema={"secret": True})
    return cluster.client.config_set(path, f"secret of {path}")


def assert_readable(cluster, path):
    assert cluster.client.config_get(path, reveal=True) == f"secret of {path}"


def one_time_secret(cluster, name):
    user = {"username": name, "userid": new_id(), "group": "exaadm", "login_enabled": True}
    return cluster.output("user_create", user)["one_time_secret"]


def api_token(cluster, name):
    return cluster.output("token_create", name=name)["token"]


def statuses(cluster, token):
    """Each node answers `/metrics` itself."""
    headers = {"Authorization": f"Bearer {token}"}
    with session(cluster) as http:
        nodes = (node for node in cluster.nodes if node.running)
        return {http.get(f"{node.url}/metrics", headers=headers).status_code for node in nodes}


def follower(cluster):
    master = cluster.master()
    return next(node for node in reversed(cluster.nodes) if node is not master)


def test_sessions_and_unused_secrets_end(cluster, tiebeamd, tmp_path):
    login, secret = cluster.connect().login().token, one_time_secret(cluster, "ann")
    join_token = cluster.output("node_token", role="learner")["token"]
    assert statuses(cluster, login) == {200}
    number, old_keys = key_info(cluster)["number"], key_file(cluster.master())

    result = cluster.exec("cluster_key_rotate").check()
    [new_keys] = {key_file(node) for node in cluster.nodes}
    assert new_keys != old_keys
    assert result.output == {"number": number + 1, "pending": []}
    assert "backup" in str(result.warnings) and "ann" in str(result.warnings)
    assert statuses(cluster, login) == {401}
    with pytest.raises(tiebeam.LoginFailed):
        cluster.client.user_init("ann", secret, PASSWORD)
    join = ["join", "--master", cluster.master().address, "--token", "-"]
    refused = tiebeamd(*join, node=Node(tmp_path, 19), stdin=join_token, check=False)
    assert "the token is wrong" in refused.stderr

    assert statuses(cluster, cluster.connect().login().token) == {200}
    cluster.client.user_init("bob", one_time_secret(cluster, "bob"), PASSWORD)


def test_tokens_plans_and_reverts_stay(cluster):
    client, token = cluster.client, api_token(cluster, "stays")
    add_secret(cluster, "app/reverted")
    add_secret(cluster, "app/planned")
    change = client.config_set("app/reverted", "a mistake", confirm_within_s=3600)
    params = {"path": "app/planned", "value": "the planned secret"}
    planned = client.exec("config_set", params, dry_run=True)
    rotate(cluster)
    assert statuses(cluster, token) == {200}
    client.exec("config_set", params, plan=planned.job_id)
    assert client.config_get("app/planned", reveal=True) == params["value"]
    cluster.output("config_revert", job_id=change.job_id)
    assert_readable(cluster, "app/reverted")


def test_cert_info_lists_what_is_left_to_replace(cluster):
    def listed():
        info = key_info(cluster)
        return {it for it in info["old_secrets"] + info["old_tokens"] if "left" in it}

    add_secret(cluster, "app/left")
    cluster.output("credential_set", name="left", user="root", secret=PASSWORD)
    api_token(cluster, "left")
    assert not listed()
    rotate(cluster)
    api_token(cluster, "left-new")
    assert listed() == {"app/left", "credentials/left/secret", "admin/left"}
    assert_readable(cluster, "app/left")
    cluster.client.config_set("app/left", "secret of app/left")
    assert "app/left" in listed()
    cluster.client.config_set("app/left", "another secret")
    cluster.output("credential_set", name="left", user="root", secret=PASSWORD * 2)
    cluster.output("token_revoke", name="left")
    assert not listed()


def test_a_pipeline_takes_only_changed_secrets_off_that_list(cluster, tmp_path):
    file, paths = tmp_path / "site.yaml", {"app/piped/password", "credentials/piped/secret"}
    definition = {
        "schemas": {"app/piped": {"properties": {"password": {"secret": True}}}},
        "values": {"app/piped": {"port": 80, "password": {"$secret": "shop"}}},
        "credentials": {"piped": {"user": "operator", "secret": {"$secret": "bmc"}}},
    }
    secrets = {"shop": "first-password", "bmc": "first-bmc-password"}

    def pipeline(*words):
        file.write_text(json.dumps(definition))
        words = ["cluster", *words, file, "--secrets", "-"]
        return cluster.cli(*words, stdin=json.dumps(secrets), check=False).returncode

    def listed_after_apply():
        assert pipeline("apply", "--yes") == 0
        return paths & set(key_info(cluster)["old_secrets"])

    assert not listed_after_apply()
    rotate(cluster)
    assert pipeline("diff") == 0
    assert listed_after_apply() == paths
    definition["values"]["app/piped"]["port"] = 443
    definition["credentials"]["piped"]["user"] = "root"
    assert listed_after_apply() == paths
    secrets["shop"] = "second-password"
    assert pipeline("diff") == 7
    assert listed_after_apply() == {"credentials/piped/secret"}
    secrets["bmc"] = "second-bmc-password"
    assert not listed_after_apply()


def test_a_dry_run_makes_no_key_and_a_repeated_request_only_one(cluster):
    number = key_info(cluster)["number"]
    cluster.client.exec("cluster_key_rotate", dry_run=True)
    for _ in range(2):
        job_id = cluster.client.start("cluster_key_rotate", request_id="rotate-once")
        assert cluster.result(job_id).check().output["number"] == number + 1
    assert key_info(cluster)["number"] == number + 1


@pytest.mark.long
def test_two_jobs_at_once_both_end_with_a_new_key(cluster):
    number = key_info(cluster)["number"]
    jobs = [cluster.start("cluster_key_rotate") for _ in range(2)]
    numbers = [cluster.result(job).check().output["number"] for job in jobs]
    assert number < min(numbers) and max(numbers) == key_info(cluster)["number"]


def test_an_open_poll_ends_with_its_session(cluster):
    with Service(cluster) as service:
        service.set("before")
        service.token = cluster.connect().login().token
        watcher = service.connect().watch(**service.position("known"))
        wait_for_watchers(cluster, 1)
        rotate(cluster)
        service.set("after the rotation")
        assert "after the rotation" not in str(watcher.reply())


def test_an_open_wait_gets_its_result_but_no_secret(cluster):
    with Service(cluster) as service:
        # A slow machine needs a longer delay.
        for delay_s in (3, 15, 45):
            service.token, name = cluster.connect().login().token, f"waited{delay_s}s"
            waiting = wait_for_new_user(service, name, new_id(), delay_s)
            rotation = service.connect().send("job_exec", "cluster_key_rotate", {}).result()
            assert rotation["result_output"]["number"] == key_info(cluster)["number"]
            if name not in str(cluster.output("user_list")):
                break
        result = waiting.result()
    assert result["result_output"]["one_time_secret"] == {"secret": "withheld"}
    assert "revoked" in str(result["result_warnings"])
    # The warning tells the owner to fetch it with a new login.
    secret = cluster.connect().result(result["result_jobid"]).output["one_time_secret"]
    cluster.client.user_init(name, secret, PASSWORD)


@pytest.mark.long
def test_a_deferred_job_derives_its_secret_from_the_new_key(cluster):
    # A slow machine needs a longer delay.
    for delay_s in (3, 15, 75):
        params = {"name": f"deferred-{delay_s}"}
        job_id = cluster.client.start("token_create", params, not_before=in_hours(delay_s / 3600))
        rotate(cluster)
        if not cluster.client.wait(job_id, 0):
            break
    token = cluster.result(job_id).check().output["token"]
    assert f"admin/{params['name']}" not in key_info(cluster)["old_tokens"]
    wait_for("a valid token", lambda: statuses(cluster, token) == {200})


def test_a_removed_voter_is_left_with_less_and_the_warning_names_the_rest(make_cluster):
    cluster = make_cluster(3)
    node, secret = follower(cluster), one_time_secret(cluster, "newcomer")
    ca_key = node.data / "keys/ca.key"
    wait_for("a voter has the CA's key", ca_key.exists)
    cluster.output("node_demote", nid=node.id)
    wait_for("a learner has none", lambda: not ca_key.exists())
    cluster.output("node_promote", nid=node.id)
    wait_for("a voter has it again", ca_key.exists)

    warnings = str(cluster.exec("node_remove", nid=node.id).check().warnings)
    assert "newcomer" in warnings and "cert rotate" in warnings.replace("_", " ")
    # This call waits for the new key.
    api_token(cluster, "since")
    wait_for("the new key", lambda: key_file(cluster.master()) != key_file(node))
    assert not key_info(cluster)["old_tokens"]
    with pytest.raises(tiebeam.LoginFailed):
        cluster.client.user_init("newcomer", secret, PASSWORD)


@pytest.mark.long
@pytest.mark.parametrize("terminal", [False, True])
def test_the_command_line_shows_the_result_that_ends_its_session(make_cluster, tmp_path, terminal):
    cluster = make_cluster(3)
    home = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path / ".config")}
    shell = Shell(home, terminal)
    shell("login", **cluster.cli_environment() | home)
    # The job now lasts until the master has noticed the silence.
    follower(cluster).pause()
    assert "new passphrase" in shell("cluster key rotate")
    assert "tiebeam login" in shell("node list", status=3)


@pytest.mark.long
def test_a_voter_that_missed_two_keys_becomes_the_master(make_cluster):
    cluster = make_cluster(3)
    absent, login = follower(cluster), cluster.connect().login().token
    absent.kill9()
    for number in (2, 3):
        assert rotate(cluster) == {"number": number, "pending": [absent.id]}
        add_secret(cluster, f"app/of-key-{number}")
    absent.start()
    wait_for("the session's end", lambda: statuses(cluster, login) == {401})
    cluster.output("node_wait_ready", nids="all")
    cluster.output("master_change", nids=[absent.id])
    for number in (2, 3):
        assert_readable(cluster, f"app/of-key-{number}")
    assert key_info(cluster)["old_secrets"] == ["app/of-key-2"]
    assert key_file(cluster.add_learner()) == key_file(absent)


@pytest.mark.long
@pytest.mark.parametrize("moment", ["submitted", "written", "activated"])
def test_the_job_goes_on_when_the_master_dies(make_cluster, moment):
    cluster = make_cluster(3)
    master, login = cluster.master(), cluster.connect().login().token
    add_secret(cluster, "app/before")
    old_keys = key_file(master)

    def is_activated():
        return key_file(master) != old_keys

    def is_written():
        return (master.data / "keys/cluster.key.next").exists() or is_activated()

    job_id = cluster.start("cluster_key_rotate")
    if has_come := {"written": is_written, "activated": is_activated}.get(moment):
        wait_for(f"the key is {moment}", has_come, pause=0.001)
    master.kill9()
    number = cluster.result(job_id).check().output["number"]
    assert number == key_info(cluster)["number"] > 1
    assert statuses(cluster, login) == {401}
    add_secret(cluster, "app/after")
    master.start()
    wait_for("equal keys", lambda: len({key_file(node) for node in cluster.nodes}) == 1)
    cluster.output("node_wait_ready", nids="all")
    cluster.output("master_change", nids=[master.id])
    for path in ("app/before", "app/after"):
        assert_readable(cluster, path)


@pytest.mark.long
@pytest.mark.parametrize("way", ["restore", "recover"])
def test_the_list_of_old_secrets_survives_a_disaster(make_cluster, tiebeamd, way):
    cluster = make_cluster(2 if way == "recover" else 1)
    node = cluster.nodes[0]
    add_secret(cluster, "app/old")
    rotate(cluster)
    if way == "restore":
        back_up(cluster, tiebeamd)()
    else:
        cluster.nodes.pop().close()
        node.kill9()
        tiebeamd("recover", "--data", node.data, "--only-voter", "--cluster", "test")
        node.start()
    cluster.client = cluster.connect()
    add_secret(cluster, "app/new")
    info = key_info(cluster)
    assert info["number"] >= 2 and info["old_secrets"] == ["app/old"]
    assert rotate(cluster)["number"] == info["number"] + 1
    assert key_info(cluster)["old_secrets"] == ["app/new", "app/old"]
    assert_readable(cluster, "app/old")


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_data_of_level_21_rotates_after_an_upgrade(tmp_path):
    cluster = Cluster(tmp_path, 2)
    first, last = cluster.nodes
    first.program = last.program = daemon_of("TIEBEAM_6808C253")
    with cluster:
        add_secret(cluster, "app/old")
        token = api_token(cluster, "old")
        first.program = last.program = program("tiebeamd")
        first.restart()
        cluster.output("node_wait_ready", nids="all")
        cluster.output("master_change", nids=[last.id])
        api_token(cluster, "mixed")
        last.restart()
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
        assert key_info(cluster) == {"number": 1, "old_secrets": [], "old_tokens": []}
        rotate(cluster)
        info = key_info(cluster)
        assert info["old_secrets"] == ["app/old"]
        assert sorted(info["old_tokens"]) == ["admin/mixed", "admin/old"]
        assert statuses(cluster, token) == {200}
        assert_readable(cluster, "app/old")
