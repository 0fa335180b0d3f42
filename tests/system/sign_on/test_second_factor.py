"""Logins with a second factor, and the jobs that need a fresh code."""

import contextlib
import itertools
import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import tiebeam

from lab.approvals import Rule
from lab.buckets import session
from lab.cluster import PASSWORD, PATIENCE, lacking, need, program, wait_for
from lab.site import open_site
from lab.totp import Clock, Factor, enrol, session_of
from lab.transcript import Terminal
from network.wire import websocket_subscription
from sign_on.factors import answer, ask_for_factors, new_administrator
from sign_on.logins import entry, files_with, log_in, rpc, status, token_status

ROUTES = ["/api/v1/status", "/api/v1/checks", "/metrics", "/v1/kv/app", "/apis/fas/v1/images"]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    return Clock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def cluster(make_module_cluster, clock):
    return ask_for_factors(make_module_cluster(environment=clock.environment))


@pytest.fixture
def name(cluster):
    return new_administrator(cluster)


def test_the_password_alone_opens_no_route(cluster, clock, name):
    assert answer(cluster, name, PASSWORD) == "code_required secret"
    factor, token = enrol(cluster, name, clock=clock)
    assert answer(cluster, name, PASSWORD) == "code_required code"
    assert answer(cluster, name, "wrong", None, factor.code()).startswith("401")
    url, upgrade = cluster.nodes[0].url, {"connection": "upgrade", "upgrade": "websocket"}
    upgrade |= {"sec-websocket-version": "13", "sec-websocket-key": "a" * 22 + "=="}
    xml = "<methodCall><methodName>user_state</methodName></methodCall>"
    with session(cluster) as http:
        answers = {path: http.get(url + path, auth=(name, PASSWORD)) for path in ROUTES}
        answers["ws"] = http.get(f"{url}/ws", auth=(name, PASSWORD), headers=upgrade)
        answers["xml"] = http.post(f"{url}/", content=xml, auth=(name, PASSWORD))
        answers["rest"] = http.post(
            f"{url}/rest", json={"method": "job_list"}, auth=(name, PASSWORD)
        )
        cluster.output("bucket_add", bucket_name="private", public=False)
        answers["bucket"] = http.get(f"{url}/files/private/", auth=(name, PASSWORD))
        form, key = {"name": name, "password": PASSWORD}, {"tiebeam-key": "k" * 20}
        console = http.post(f"{url}/console/session", json=form, headers=key)
    answers["json"] = rpc(cluster, "user_state", auth=(name, PASSWORD))
    assert {it.status_code for it in answers.values()} <= {401, 403}, answers
    assert "tiebeam login" in answers["json"].text
    assert console.status_code == 428 and "set-cookie" not in console.headers
    assert answer(cluster, name, token).startswith("401"), "a token makes no new session"
    assert entry(cluster, name)["has_totp"] and not files_with(cluster, factor.secret)


def test_a_token_is_the_password_of_its_own_user(cluster, clock, name):
    _, token = enrol(cluster, name, clock=clock)
    with session_of(cluster, token) as dana:
        api_token = dana.exec("token_create", {"name": "ci"}).output["token"]
    for password in (token, api_token):
        assert (status(cluster, name, password), status(cluster, "admin", password)) == (200, 401)
    made = rpc(
        cluster, "job_exec", "token_create", {"params": {"name": "more"}}, auth=(name, api_token)
    )
    assert made.json()["error"]["data"]["name"] == "forbidden"
    for password in (token, api_token, token[:-5]):
        with pytest.raises(tiebeam.InvalidParameter, match="form of a token"):
            cluster.exec("user_passwd", username=name, password=password)


@pytest.mark.parametrize("password", ["tb1.7.abc", "tb1.1.spring.2027", "tba_my_password"])
def test_a_password_may_begin_like_a_token(cluster, password):
    name = f"erik{next(_numbers)}"
    cluster.user(name, "exausers")
    cluster.output("user_passwd", username=name, password=password)
    assert status(cluster, name, password) == 200


def test_only_a_login_enrols_and_only_once(cluster, clock):
    cluster.user("volunteer", "exausers")
    old, other = log_in(cluster, "volunteer", PASSWORD), Factor("A" * 32, clock)
    login = ["volunteer", PASSWORD, None]
    assert answer(cluster, *login, other.wrong_code(), other.secret) == "code_required code"
    assert status(cluster, "volunteer", PASSWORD) == 200
    enrol(cluster, "volunteer", clock=clock)
    assert (token_status(cluster, old), status(cluster, "volunteer", PASSWORD)) == (401, 401)
    assert answer(cluster, *login, other.code(), other.secret) == "invalid_arguments secret"
    [record] = cluster.client.history(name="user_totp_enrol", user="volunteer")
    revision = cluster.client.result(record["job"]).revision
    cluster.exec("config_undo", revision=revision)
    cluster.output("config_rollback", revision=revision - 1, path="users")
    cluster.output("user_passwd", username="volunteer", password=PASSWORD)
    assert answer(cluster, "volunteer", PASSWORD) == "code_required code"
    cluster.output("user_delete", username="volunteer")
    assert cluster.user("volunteer", "exausers").job_list()


def test_guesses_pause_the_logins_but_not_the_victims_session(cluster, clock, name):
    factor, token = enrol(cluster, name, clock=clock)
    clock.advance(400)
    guess = [name, PASSWORD, None, factor.wrong_code()]
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda _: answer(cluster, *guess), range(8)))
    assert answers.count("code_required code") <= 4 and "too many codes" in answers[-1]
    assert "too many codes" in answer(cluster, name, PASSWORD, None, factor.code())
    wait_for(
        "a problem", lambda: "guesses codes" in cluster.cli("status", "-j", check=False).stdout
    )
    assert entry(cluster, name)["totp_guessed"]
    with session_of(cluster, token) as dana:
        change = {"username": name, "password": "a new password"}
        with pytest.raises(tiebeam.CodeRequired):
            dana.exec("user_passwd", change)
        dana.verify(factor.code())
        dana.start("user_passwd", change)
    wait_for("no more guesses", lambda: "totp_guessed" not in entry(cluster, name))
    assert cluster.connect(name, "a new password").login(code=factor.code()).token


def test_a_stolen_session_has_five_guesses(cluster, clock, name):
    factor, token = enrol(cluster, name, clock=clock)
    with session_of(cluster, token) as thief:
        for code in [factor.wrong_code()] * 5:
            with pytest.raises((tiebeam.CodeRequired, tiebeam.Forbidden)):
                thief.verify(code)
        with pytest.raises(tiebeam.Forbidden):
            thief.verify(code := factor.code())
    assert answer(cluster, name, PASSWORD, None, code) == "token"


def test_a_stale_session_reaches_nothing_that_is_guarded(cluster, clock, name):
    factor, token = enrol(cluster, name, clock=clock)
    hold = {"devices": name, "why": "repair"}
    schedule = {"name": name, "cron": "@yearly", "job": "device_hold", "params": hold}
    soon = (datetime.now(UTC) + timedelta(seconds=clock.ahead_s + 360)).isoformat()
    ttl = {"login": {"token_ttl_s": 9000 + next(_numbers)}}
    with session_of(cluster, token) as dana:
        api_token = dana.exec("token_create", {"name": "ci"}).output["token"]
        guarded = dana.exec("general_settings", {"changes": ttl}).revision
        deferred = dana.start("device_hold", hold, reason="later", not_before=soon)
        clock.advance(400)
        assert cluster.result(deferred).ok
        for job, params in [
            ("device_hold", hold),
            ("token_create", {"name": "more"}),
            ("user_totp_remove", {"username": name}),
            ("user_create", {"username": "mallory", "userid": 3999, "group": "exaadm"}),
            ("node_token", {}),
            ("general_settings", {"changes": {"ssl": {"cert_verify": "optional"}}}),
            ("general_settings", {"changes": {"login": {"totp_jobs": []}}}),
            ("schedule_add", schedule),
            ("schedule_add", schedule | {"job": "config_undo", "params": {"revision": guarded}}),
        ]:
            with pytest.raises(tiebeam.CodeRequired):
                dana.exec(job, params, reason="stolen")
        with pytest.raises(tiebeam.CodeRequired):
            dana.exec("group_list", volatile=True)
        entry = {key: schedule[key] for key in ("cron", "job", "params")}
        administrator = {"userid": 3999, "group": "exaadm"}
        for job, params in [
            ("config_undo", {"revision": guarded}),
            ("cluster_apply", {"definition": {"settings": {"login": {"totp_jobs": []}}}}),
            ("cluster_apply", {"definition": {"schedules": {name: entry}}}),
            ("cluster_apply", {"definition": {"settings": {"ssl": {"cert_verify": "optional"}}}}),
            ("cluster_apply", {"definition": {"users": {"mallory": administrator}}}),
        ]:
            assert "fresh code" in dana.exec(job, params, check=False).description
        dana.config_set("app/unguarded", name)
        dana.exec("cluster_apply", {"definition": {"settings": {"ssl": {"cert_verify": "none"}}}})
        cluster.user("colleague", "exausers")
        dana.exec("user_modify", {"username": "colleague", "additional_groups": ["monitor"]})
        dana.exec("device_hold", hold, reason="a look", dry_run=True)
        with session_of(cluster, api_token) as pipeline:
            pipeline.exec("device_hold", hold, reason="alert")
            assert (
                pipeline.exec("config_undo", {"revision": guarded}, check=False).name == "DECLINED"
            )
            with pytest.raises(tiebeam.Forbidden):
                pipeline.exec("user_totp_remove", {"username": name})
        dana.verify(factor.code())
        dana.exec("device_hold", hold, reason="repair")
        dana.exec("config_undo", {"revision": guarded})


def test_the_command_line_enrols_and_asks_for_a_fresh_code(cluster, clock, name, tmp_path):
    node, environment = cluster.nodes[0], {"HOME": str(tmp_path)}
    keyboard, terminal = os.openpty()

    def run(*words):
        argv = [need("timeout"), str(PATIENCE), program("tiebeam"), *map(str, words)]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return subprocess.Popen(argv, env=environment, stdin=terminal, **pipes)

    def finish(process, *codes):
        os.write(keyboard, "".join(f"{code}\n" for code in codes).encode())
        printed = "".join(process.communicate())
        print(printed)
        assert process.returncode == 0
        return printed

    place = ["--url", node.url, "--ca", cluster.ca_file, "--password-file", cluster.password_file]
    login = run("login", name, *place)
    factor = Factor(
        re.search(r"needs a second factor.* (\w{32})", login.stderr.readline())[1], clock
    )
    assert "logged in" in finish(login, factor.wrong_code(), factor.code())
    clock.advance(3600)
    hold = run("device", "hold", name, "--why", "repair")
    assert "device_hold needs a fresh code" in finish(hold, factor.code())
    finish(run("login", name, *place), factor.code())
    cluster.cli("user", "totp", "remove", name, "--reason", "lost phone")
    assert answer(cluster, name, PASSWORD) == "code_required secret"
    os.close(keyboard)
    os.close(terminal)


@pytest.mark.long
def test_the_transcript_of_a_power_cycle_with_a_fresh_code(tmp_path):
    if os.geteuid():
        lacking("root, who uses the node's socket")
    clock = Clock(tmp_path)
    with open_site(tmp_path, environment=clock.environment) as site:
        cluster, host = site.cluster, site.machine("n0017", ssh=True).host
        [node] = cluster.nodes
        cluster.user("dana", "exaadm")
        root = Terminal({"HOME": str(tmp_path), "TIEBEAM_SOCKET": str(node.socket)})
        place = {"TIEBEAM_URL": node.url, "TIEBEAM_CA": str(cluster.ca_file)}
        dana = Terminal(place | {"HOME": str(tmp_path / "dana")}, "dana")

        root(
            "tiebeam general settings --changes "
            "'{login: {totp_groups: [exaadm], totp_jobs: [device_power]}}'"
        )
        with dana.typing("tiebeam login dana") as screen:
            screen.answer("Password of dana: ", PASSWORD, hidden=True)
            lead = "Your group needs a second factor. Scan this, or type the key"
            factor = Factor(screen.shows(lead + r" (\w{32})")[1], clock)
            screen.answer("Code: ", factor.code())
        clock.advance(3600)
        with dana.typing("tiebeam device power n0017 --to cycle      # an hour later") as screen:
            screen.shows("needs a fresh code")
            assert not host.resets
            screen.answer("device_power needs a fresh code: ", factor.code())
        assert host.resets == ["ForceOff", "On"] and host.up
        root('tiebeam user totp remove dana --reason "lost phone"')
        assert answer(cluster, "dana", PASSWORD) == "code_required secret"


def test_a_user_of_the_directory_enrols_and_no_token_goes_there(cluster, clock, slapd):
    cluster.output("user_ldap_set", slapd.settings())
    name = slapd.person("staff")
    factor, token = enrol(cluster, name, slapd.password, clock)
    binds = slapd.binds(name)
    assert status(cluster, name, token) == 200 and answer(cluster, name, token).startswith("401")
    assert slapd.binds(name) == binds
    slapd.move(name, "staff", "ops")
    clock.advance(3600)
    for typed in (name, name.upper()):
        assert status(cluster, typed, slapd.password) == 401
        assert answer(cluster, typed, slapd.password, None, factor.code()) == "token"
    cluster.output("user_ldap_remove")


def test_a_token_deletes_no_user_whom_ldap_would_bring_back_without_a_factor(
    cluster, clock, slapd, name
):
    cluster.output("user_ldap_set", slapd.settings())
    enrolled, plain = slapd.person("staff"), slapd.person("staff")
    enrol(cluster, enrolled, slapd.password, clock)
    enrol(cluster, name, clock=clock)
    assert status(cluster, plain, slapd.password) == 200
    with session_of(cluster, cluster.output("token_create", name="leavers")["token"]) as pipeline:
        refused = pipeline.exec("user_delete", {"username": enrolled}, check=False)
        assert refused.name == "DECLINED" and "second factor" in refused.description
        assert status(cluster, enrolled, slapd.password) == 401
        pipeline.exec("user_modify", {"username": enrolled, "login_enabled": False})
        for leaver in (plain, name):
            pipeline.exec("user_delete", {"username": leaver})
    cluster.output("user_delete", username=enrolled)
    cluster.output("user_ldap_remove")


def test_the_settings_name_who_is_hit_and_take_no_typo(make_cluster):
    cluster = make_cluster()
    cluster.user("prometheus", "monitor")
    token = cluster.output("token_create", name="ci")["token"]
    opened = session_of(cluster, log_in(cluster, "admin", PASSWORD))
    for wrong in ({"totp_groups": ["exadm"]}, {"totp_jobs": ["device_pwoer"]}):
        assert (
            "there is no" in cluster.exec("general_settings", changes={"login": wrong}).description
        )
    change = {"changes": {"login": {"totp_groups": ["exaadm"]}}}
    with session_of(cluster, token) as pipeline:
        pipeline.exec("general_settings", {"changes": {"login": {"token_ttl_s": 600}}})
        refused = pipeline.exec("general_settings", change, check=False)
        assert refused.name == "DECLINED" and "settings/login" in refused.description
        [warning] = cluster.client.exec("general_settings", change, dry_run=True).warnings
        assert "admin" in warning and "prometheus" not in warning
        cluster.output("general_settings", change)
        pipeline.config_set("app/deployed", 1)
    with opened:
        assert opened.config_get("app/deployed") == 1, "an open session runs out as usual"
    assert (status(cluster, "admin", PASSWORD), status(cluster, "prometheus", PASSWORD)) == (
        401,
        200,
    )


def test_a_freeze_and_the_two_person_rule_stop_no_enrolment(make_cluster):
    cluster = make_cluster()
    cluster.user("dana", "exausers")
    rule = Rule(cluster).turn_on()
    freeze = {"name": "sale", "paths": ["app"], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="sale")
    enrol(cluster, "dana")
    with pytest.raises(tiebeam.Forbidden):
        cluster.exec("user_totp_remove", username="dana")
    rule.run("user_totp_remove", username="dana")
    assert status(cluster, "dana", PASSWORD) == 200


def test_one_code_logs_in_once_on_three_nodes_and_after_a_failover(make_cluster):
    cluster = make_cluster(3, settings={"rpc.on_follower": "forward"})
    cluster.user("dana", "exausers")
    factor, _ = enrol(cluster, "dana")
    login = ["dana", PASSWORD, None, factor.code()]
    with ThreadPoolExecutor(3) as pool:
        answers = pool.map(lambda node: answer(cluster, *login, node=node), cluster.nodes)
    assert sorted(answers) == ["code_required code"] * 2 + ["token"]
    cluster.master().kill9()
    assert answer(cluster, *login) == "code_required code"
    for node in (node for node in cluster.nodes if node.running):
        assert rpc(cluster, "user_state", node=node, auth=("dana", PASSWORD)).status_code == 401


@pytest.mark.parametrize("has_secrets", [True, False])
def test_root_lets_the_last_administrator_in_after_a_restore(make_cluster, tiebeamd, has_secrets):
    if os.geteuid():
        lacking("root, who uses the node's socket")
    cluster = make_cluster()
    [node], backup = cluster.nodes, cluster.folder / "backup"
    factor, _ = enrol(cluster, "admin")
    keys = ["--passphrase-file", cluster.password_file] if has_secrets else ["--without-secrets"]
    tiebeamd("backup", "--data", node.data, "--to", backup, *keys)
    node.kill9()
    shutil.rmtree(node.data)
    assert "second factors: 1" in tiebeamd("restore", "--from", backup, *keys, node=node).stdout
    node.start()
    assert status(cluster, "admin", PASSWORD) == 401
    expected = "token" if has_secrets else "cannot be read"
    assert expected in answer(cluster, "admin", PASSWORD, None, factor.code())
    remove = [program("tiebeam"), "--socket", node.socket, "user", "totp", "remove", "admin"]
    subprocess.run(remove, env={"HOME": str(cluster.folder)}, check=True, timeout=PATIENCE)
    assert status(cluster, "admin", PASSWORD) == 200


def test_a_connection_by_password_ends_when_its_user_needs_a_factor(make_cluster):
    cluster = make_cluster()
    with websocket_subscription(cluster.nodes[0].url, cluster.ca_file, {"path": "app/a"}) as error:
        cluster.start("general_settings", changes={"login": {"totp_groups": ["exaadm"]}})
        # A closed connection has no further message to unpack.
        with contextlib.suppress(ValueError):
            assert error() == "login_required"
