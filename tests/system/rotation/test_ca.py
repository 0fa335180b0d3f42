"""`cert_rotate`: its steps, whom each state admits, and what it declines."""

import contextlib
import itertools
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from forensics.commands import online
from lab.approvals import Rule, assert_refused
from lab.buckets import problems
from lab.cluster import PATIENCE, wait_for
from lab.neighbour import certificate
from lab.records import wait_for_record
from lab.render import Server
from lab.shell import Shell
from lab.watchers import Service, wait_asleep
from rotation.authorities import (
    FORWARD,
    STEPS,
    Authority,
    Rotation,
    Visitor,
    accept_client_certificates,
    ca_files,
    logs_in,
    new_node,
    wrong_clock,
)
from rotation.callers import counting
from sign_on.logins import files_with

# A walk that takes each step from each state that allows it.
WALK = ["prepare", "switch", "back", "back", *FORWARD]


def assert_keys_are_in_key_files_alone(rotation):
    cluster = rotation.cluster
    voters = [cluster.node(each) for each in cluster.voters()]
    names = dict(zip(rotation.trusted, ["ca.key", "ca.key.next"], strict=False))
    history = online(cluster, "history", "export").stdout
    for each in rotation.seen:
        wanted = {node.data / "keys" / names[each] for node in voters if each in names}
        assert set(files_with(cluster, each.secret_text)) == wanted
        assert each.secret_text not in history


def test_the_old_ca_opens_nothing_after_a_rotation(make_cluster, tmp_path):
    cluster = make_cluster(2)
    cluster.add_learner()
    accept_client_certificates(cluster)
    rotation = Rotation(cluster)
    old = rotation.signer.issue(tmp_path)
    token = cluster.output("token_create", name="ci")["token"]
    with tiebeam.Client(cluster.master().url, ca=cluster.ca_file, token=token) as pipeline:
        for client in (pipeline, cluster.user("dora", "exadbadm")):
            with pytest.raises(tiebeam.Forbidden):
                client.exec("cert_rotate", {"step": "prepare"})
    rotation.take("prepare")
    assert "stolen" in str(cluster.exec("cert_rotate", step="prepare").warnings)
    new = rotation.trusted[1].issue(tmp_path)
    assert "switch" in rotation.refusal("finish")
    rotation.take("switch")
    with Visitor(cluster.master(), old) as connected:
        assert connected.is_logged_in()
        wait_for_record(cluster, rotation.take("finish").job_id)
        assert not connected.is_logged_in()
    for node in cluster.nodes:
        assert logs_in(node, new) and not logs_in(node, old)
    assert_keys_are_in_key_files_alone(rotation)


def test_a_switch_fails_the_open_connections_that_lack_the_new_ca(make_cluster, tmp_path):
    cluster = make_cluster()
    accept_client_certificates(cluster)
    [node], rotation, service = cluster.nodes, Rotation(cluster), Service(cluster)
    (old_file := tmp_path / "old.crt").write_text(rotation.pem)
    forgotten, updated = (Server(service, tmp_path / name) for name in ("forgotten", "updated"))
    forgotten.environment["TIEBEAM_CA"] = str(old_file)
    values = itertools.count()
    service.set(next(values))
    forgotten_line = service.connect()
    rotation.take("prepare")
    service.tls = ssl.create_default_context(cadata=rotation.pem)
    # `http.client` repeats no call.
    updated_line = service.connect()

    def is_followed_by(*servers):
        service.set(value := next(values))
        for server in servers:
            wait_for("the new value", lambda it=server: it.text() == str(value))

    with (
        service,
        forgotten.watch() as failing,
        updated.watch() as following,
        Visitor(node, rotation.signer.issue(tmp_path)) as websocket,
        counting(lambda _: updated_line.values().result()) as wait_for_calls,
    ):
        is_followed_by(forgotten, updated)
        assert websocket.is_logged_in() and forgotten_line.values().result()
        rotation.take("switch")
        wait_for_calls()
        # The call that learns of the connection's end is still answered.
        forgotten_line.values().result()
        with pytest.raises(ssl.SSLCertVerificationError):
            forgotten_line.values()
        wait_for("the WebSocket's end", lambda: not websocket.is_logged_in())
        wait_for("an error", lambda: is_followed_by(updated) or "certificate" in failing.log())

        rotation.take("back")
        is_followed_by(forgotten, updated)
        for step in ["switch", "back"] * 3 + ["switch", "finish"]:
            rotation.take(step)
            wait_for_calls()
            is_followed_by(updated)
        following.wait_until("a whole line", lambda: following.log().endswith(".conf\n"))
        assert set(following.log().splitlines()) == {"-- reload", f"changed: {updated.file}"}


@pytest.mark.parametrize("language", ["Python", "Rust"])
def test_a_client_certificate_of_the_old_ca_is_named(make_cluster, tmp_path, language):
    cluster = make_cluster()
    accept_client_certificates(cluster)
    [node], rotation = cluster.nodes, Rotation(cluster)
    cert, key = rotation.signer.issue(tmp_path)
    rotation.take(*FORWARD)

    def refusal(value):
        if language == "Rust":
            (tmp_path / "value").write_text(value)
            login = f"--url {node.url} --ca {cluster.ca_file} --cert {cert} --key {key}"
            line = f"{login} config set app/a '{{< {tmp_path}/value}}'"
            return Shell({"HOME": str(tmp_path)})(line, status=4)
        login = {"ca": cluster.ca_file, "cert": (cert, key), "timeout": PATIENCE}
        with (
            tiebeam.Client(node.url, **login) as client,
            pytest.raises(tiebeam.CertificateRejected) as refused,
        ):
            client.config_set("app/a", value)
        return str(refused.value)

    # The node's alert and the request cross each other, and a long request is still being sent.
    for value in ["short", "long" * 50_000] * 10:
        said = refusal(value)
        assert "client certificate" in said and "did not run" in said and "lost" not in said, said
    assert not cluster.exec("config_get", path="app/a").ok


@pytest.mark.long
class TestWithOneNodeAndWithThree:
    @pytest.fixture(params=[1, 3])
    def cluster(self, make_cluster, request):
        cluster = make_cluster(request.param, settings={"log.level": "debug"})
        accept_client_certificates(cluster)
        return cluster

    @pytest.fixture
    def rotation(self, cluster):
        rotation = Rotation(cluster)
        rotation.wait_until_followed()
        return rotation

    def test_each_step_from_each_state(self, cluster, rotation):
        for step in WALK:
            allowed = STEPS[rotation.state]
            for wrong, dry_run in itertools.product(sorted({*WALK} - {*allowed}), [True, False]):
                assert next(iter(allowed)) in rotation.refusal(wrong, dry_run=dry_run)
            cluster.client.exec("cert_rotate", {"step": step}, dry_run=True)
            rotation.check_info()
            assert not any(rotation.faults(node) for node in cluster.nodes)
            result = rotation.take(step)
            wait_for_record(cluster, result.job_id)
            assert_keys_are_in_key_files_alone(rotation)
        assert "backup" in str(result.warnings) and "passphrase" in str(result.warnings)
        for params in ({}, {"step": "forward"}):
            with pytest.raises(tiebeam.InvalidParameter):
                cluster.exec("cert_rotate", params)

    def test_a_client_certificate_works_while_its_ca_is_trusted(self, cluster, rotation, tmp_path):
        pairs, visits = {}, []
        with contextlib.ExitStack() as stack:
            for step in WALK:
                signer = rotation.signer
                rotation.take(step)
                pairs = {each: pairs.get(each) or each.issue(tmp_path) for each in rotation.seen}
                for node, each, earlier in visits:
                    if rotation.signer == signer:
                        assert earlier.is_logged_in() == (each in rotation.trusted), step
                    else:
                        wait_for("the WebSocket's end", lambda it=earlier: not it.is_logged_in())
                    with Visitor(node, pairs[each], resuming=earlier) as resumed:
                        assert resumed.is_logged_in() == (each in rotation.trusted), step
                visits = []
                for node, each in itertools.product(cluster.nodes, pairs):
                    assert logs_in(node, pairs[each]) == (each in rotation.trusted), step
                node = cluster.master()
                for each in rotation.trusted:
                    visitor = stack.enter_context(Visitor(node, pairs[each]))
                    assert visitor.is_logged_in()
                    visits.append((node, each, visitor))

    def test_each_state_survives_a_power_cut(self, cluster, rotation):
        for step in WALK:
            rotation.take(step)
            before = [ca_files(node) for node in cluster.nodes]
            for node in cluster.nodes:
                node.kill9()
            for node in cluster.nodes:
                node.start(wait=False)

            def is_back(before=before):
                # The replay of the log passes through all earlier states.
                assert [ca_files(node) for node in cluster.nodes] == before
                return all(node.status("/health/ready") == 200 for node in cluster.nodes)

            wait_for("all are ready", is_back, pause=0.01)
            cluster.output("node_wait_ready", nids="all")
            rotation.wait_until_followed()

    def test_a_join_token_ends_with_its_signer(self, cluster, rotation, tiebeamd):
        def join(node, token):
            arguments = ["join", "--master", cluster.master().address, "--token", "-"]
            return tiebeamd(*arguments, node=node, stdin=token, check=False)

        def new_token():
            return cluster.output("node_token", role="learner")["token"]

        first = new_token()
        for step in ("prepare", "switch", "back", "switch", "finish"):
            token, signer = new_token(), rotation.signer
            rotation.take(step)
            node = new_node(cluster)
            if rotation.signer != signer:
                for ended in (first, token):
                    assert "token" in (refused := join(node, ended)).stderr and refused.returncode
                token = new_token()
            assert (joined := join(node, token)).returncode == 0, joined.stderr
            node.start()
            rotation.wait_until_followed(node)

    def test_no_rollback_brings_a_ca_back(self, cluster, rotation):
        before = cluster.client.config_set("app/runbook/ca", rotation.pem).revision
        warnings = {step: str(rotation.take(step).warnings) for step in FORWARD}
        assert "app/runbook/ca" in warnings["prepare"] and "app/runbook/ca" in warnings["finish"]
        cluster.client.config_set("app/runbook/ca", rotation.pem)
        cluster.output("config_rollback", revision=before)
        assert cluster.client.config_get("app/runbook/ca") == rotation.seen[0].pem
        rotation.check_info()
        assert "app/runbook/ca" not in str(rotation.take("prepare").warnings)

    def test_a_ca_stays_while_the_site_certificate_needs_it(self, cluster, rotation, tmp_path):
        def install(signer, **more):
            cert, key = signer.issue(tmp_path, [node.host for node in cluster.nodes], own_key)
            cluster.output("cert_update", more, cert=cert.read_text(), key=key.read_text())

        def take(step):
            rotation.note(step, cluster.exec("cert_rotate", step=step))

        rotation.take("prepare")
        old, new = rotation.trusted
        # A rollback restores a certificate only if its key is still in use.
        _, own_key = old.issue(tmp_path)
        install(new)
        assert "cert_update" in rotation.refusal("back")
        install(old, ca=rotation.pem)
        assert "cert_update" in rotation.refusal("back")
        install(old, ca=old.pem)
        with_old_ca = cluster.client.config_set("app/a", 1).revision
        install(old)
        take("switch")
        assert "cert_update" in rotation.refusal("finish")
        install(new, ca=rotation.pem)
        assert "cert_update" in rotation.refusal("finish")
        install(new, ca=None)
        last = cluster.client.config_set("app/a", 2).revision
        take("finish")
        cluster.exec("config_undo", revision=last - 1)
        cluster.output("config_rollback", revision=with_old_ca)
        for node in cluster.nodes:
            assert logs_in(node, new.issue(tmp_path)) and not logs_in(node, old.issue(tmp_path))


@pytest.mark.long
def test_client_certificates_of_the_site_outlast_a_rotation(make_cluster, tmp_path):
    cluster = make_cluster()
    [node] = cluster.nodes
    accept_client_certificates(cluster)
    rotation = Rotation(cluster)
    rotation.take("prepare", "switch")
    certificate(tmp_path, node.host)
    site = Authority(*((tmp_path / f"authority.{end}").read_text() for end in ("pem", "key")))
    cert, key = (file.read_text() for file in rotation.signer.issue(tmp_path, [node.host]))
    cluster.output("cert_update", cert=cert, key=key, ca=site.pem + rotation.signer.pem)
    pair = site.issue(tmp_path)
    wait_for("the site's CA is trusted", lambda: logs_in(node, pair))
    with Visitor(node, pair) as connected:
        assert connected.is_logged_in()
        rotation.take("finish")
        assert connected.is_logged_in() and logs_in(node, pair)


@pytest.mark.long
def test_finish_answers_its_caller_but_ends_other_waits_of_the_old_ca(make_cluster, tmp_path):
    cluster = make_cluster()
    accept_client_certificates(cluster)
    rotation = Rotation(cluster)
    login = {"ca": cluster.ca_file, "cert": rotation.signer.issue(tmp_path), "timeout": PATIENCE}
    cluster.client.config_set("app/a", "before")
    rotation.take("prepare", "switch")
    with ThreadPoolExecutor() as pool, tiebeam.Client(cluster.master().url, **login) as old:
        [first] = old.call("events", [{"path": "app/a", "known": ""}, 0])
        waits = [
            pool.submit(old.call, "events", [query, 60])
            for query in ({"path": "app/a", "known": first["digest"]}, {"path": "app/a"})
        ]
        wait_asleep(cluster, len(waits))
        rotation.note("finish", old.exec("cert_rotate", {"step": "finish"}, timeout=PATIENCE))
        cluster.client.config_set("app/a", "after")
        for wait in waits:
            [entry] = wait.result()
            assert entry.keys() <= {"cursor", "digest"}
            assert entry.get("digest") in (None, first["digest"])


@pytest.mark.long
def test_a_step_always_needs_an_approval(make_cluster):
    cluster = make_cluster()
    rotation, rule = Rotation(cluster), Rule(cluster)
    with pytest.raises(tiebeam.TiebeamError, match="cert_rotate"):
        rule.turn_on(free_jobs=["cert_rotate"])
    rule.turn_on()
    for step in FORWARD:
        assert_refused(cluster.client, "cert_rotate", {"step": step})
        rotation.note(step, rule.run("cert_rotate", step=step))


@pytest.mark.long
def test_a_suspect_clock_makes_no_ca_and_an_open_rotation_is_a_problem(make_cluster, tmp_path):
    def set_clock(offset):
        (tmp_path / "new").write_text(offset)
        (tmp_path / "new").replace(tmp_path / "clock")

    faked = wrong_clock(FAKETIME_TIMESTAMP_FILE=tmp_path / "clock", FAKETIME_NO_CACHE=1)
    # The clock begins in the past, so that the test's clients accept every certificate.
    set_clock("-40d")
    cluster = make_cluster(environment=faked)
    [node], rotation = cluster.nodes, Rotation(cluster)
    set_clock("-31d")
    wait_for("a suspect clock", lambda: "clock" in problems(cluster, node))
    assert "clock" in rotation.refusal("prepare")
    cluster.output("clock_accept")
    rotation.take("prepare")
    for offset, step, is_late in [("-2d", "switch", False), ("+0", "finish", True)]:
        node.stop()
        set_clock(offset)
        node.start()
        cluster.client.config_set("app/clock", offset)
        assert ("cert rotate" in problems(cluster, node)) == is_late
        rotation.take(step)
    assert "cert rotate" not in problems(cluster, node)
