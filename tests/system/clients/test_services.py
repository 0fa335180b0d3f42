"""What scripts and services rely on: that their login counts, and that their streams go on."""

import json
import subprocess

import pytest
import tiebeam

from lab.cluster import PATIENCE, program, wait_for
from lab.neighbour import certificate, printed_by
from lab.watchers import Service, wait_asleep
from network.clients import Clients, beside, new_path, outcomes, sleepers

LOGINS = {
    "none": {},
    "token": {"token_file": "token"},
    "password": {"user": "admin", "password_file": "password"},
    "user": {"user": "admin"},
    "certificate": {"cert": "cert.pem", "key": "key.pem"},
}
# No variable names a certificate.
IN_VARIABLES = [name for name in LOGINS if name != "certificate"]
# One more than a user may have subscriptions.
LISTENERS = 65


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    (cluster.folder / "token").touch(0o600)
    (cluster.folder / "token").write_text(cluster.output("token_create", name="script")["token"])
    certificate(cluster.folder, cluster.nodes[0].host)
    return cluster


@pytest.fixture
def export(cluster, monkeypatch, tmp_path):
    """`export(url=…)` sets the only variables that a client finds. Files are the cluster's."""
    for name in ["URL", "DEV", "CLUSTER", "MEMBERS", "CA", "USER", "PASSWORD_FILE", "TOKEN_FILE"]:
        monkeypatch.delenv(f"TIEBEAM_{name}", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(cluster.folder)

    def export(**values):
        for name, value in values.items():
            monkeypatch.setenv(f"TIEBEAM_{name.upper()}", str(value))

    return export


@pytest.mark.parametrize(
    ("way", "login"),
    [("flags", login) for login in LOGINS] + [("variables", login) for login in IN_VARIABLES],
)
def test_tiebeam_refuses_a_login_that_the_socket_would_ignore(cluster, export, way, login):
    argv = [program("tiebeam"), "whoami"]
    export(socket=cluster.nodes[0].socket)
    if way == "flags":
        argv += [f"--{name.replace('_', '-')}={value}" for name, value in LOGINS[login].items()]
    else:
        export(**LOGINS[login])
    ended = subprocess.run(argv, input="", capture_output=True, text=True, timeout=PATIENCE)
    if login == "none":
        assert ended.returncode == 0 and not ended.stderr, ended
    else:
        assert (ended.returncode, ended.stdout) == (2, "") and "--url" in ended.stderr, ended


@pytest.mark.parametrize("connect", [tiebeam.Client, tiebeam.Client.from_environment])
def test_python_reads_a_replaced_token_again(cluster, export, tmp_path, connect):
    service, file = Service(cluster), tmp_path / "token"
    service.set(1)
    file.write_text(service.token + "\n")
    export(url=cluster.nodes[0].url, ca=cluster.ca_file, token_file=file)
    with connect(timeout=PATIENCE) as client:
        assert client.config_get(service.path) == 1
        for old, new in [("web", "second"), ("second", "third")]:
            file.write_text(
                cluster.output("token_create", username=service.name, name=new)["token"]
            )
            cluster.output("token_revoke", username=service.name, name=old)
            assert client.config_get(service.path) == 1
        cluster.output("token_revoke", username=service.name, name="third")
        for spoil in [file.touch, lambda: file.write_text(""), file.unlink]:
            spoil()
            with pytest.raises(tiebeam.LoginFailed):
                client.config_get(service.path)


@pytest.mark.parametrize("client", ["Python", "tiebeam"])
def test_an_open_watch_goes_on_with_a_replaced_token(cluster, export, tmp_path, client):
    service, file = Service(cluster), tmp_path / "token"
    service.set("blue")
    file.write_text(service.token)
    export(url=cluster.nodes[0].url, ca=cluster.ca_file, token_file=file)

    def watch():
        if client == "tiebeam":
            return printed_by(program("tiebeam"), "config", "get", "--wait", service.path).strip()
        with tiebeam.Client(timeout=PATIENCE) as own:
            return own.config_watch(service.path, "blue", timeout=PATIENCE)

    wait_asleep(cluster, 0)
    call = beside(watch)
    wait_asleep(cluster, 1)
    file.write_text(cluster.output("token_create", username=service.name, name="next")["token"])
    cluster.output("token_revoke", username=service.name, name="web")
    service.set("red")
    assert call.result(PATIENCE) == "red"


def test_a_cursor_gives_the_events_of_a_job_that_has_ended_before_the_loop(cluster, tmp_path):
    with Clients(cluster, tmp_path) as clients:
        client = clients.python(timeout=PATIENCE)
        cursors = [client.event_cursor()]
        cursors.append(clients.in_asyncio(lambda own: own.event_cursor()).result(PATIENCE))
        job = client.config_set(new_path(), 1).job_id
        for cursor in cursors:
            stages = []
            for event in client.events(jobs=[job], since=cursor, idle_timeout=PATIENCE):
                stages += [event.stage] * (event.kind == "stage")
                if "finished" in stages:
                    break
            assert stages[:1] == ["submitted"] and stages[-1] == "finished", stages


def python_listener(clients):
    stream = clients.python(timeout=PATIENCE).events(jobs="all", kinds=["config"])
    return beside(lambda: getattr(event := next(stream), "revision", event))


def rust_listener(clients):
    words = ["-j", "--retry-for", PATIENCE, "follow", "--all", "--kinds", "config"]
    process = clients.process(*words)

    def first_revision():
        line = process.stdout.readline()
        process.kill()
        # The warning of a gap would have come before the event.
        return process.stderr.read() or json.loads(line)["revision"]

    return beside(first_revision)


@pytest.mark.parametrize("listen", [python_listener, rust_listener])
@pytest.mark.parametrize(
    ("count", "deaths"),
    [pytest.param(1, 2, marks=pytest.mark.long), (LISTENERS, 0)],
    ids=["two deaths", "many"],
)
def test_listeners_get_their_first_event_without_a_gap(cluster, tmp_path, listen, count, deaths):
    [node] = cluster.nodes
    wait_asleep(cluster, 0)
    with Clients(cluster, tmp_path) as clients:
        calls = {number: listen(clients) for number in range(count)}

        def all_wait_or_have_ended():
            return sleepers(cluster, node) + sum(it.done() for it in calls.values()) >= count

        wait_for("all listen", all_wait_or_have_ended)
        for _ in range(deaths):
            wait_for("all listen again", all_wait_or_have_ended)
            node.kill9()
            node.start()
        # This does not wait for the listeners, which must also get what they were away for.
        revision = cluster.client.config_set(new_path(), 1).revision
        assert outcomes(calls) == dict.fromkeys(calls, revision)
