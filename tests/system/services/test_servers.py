"""Which servers have a change, on one node. Most servers here are only their reports."""

import json
import re
import socket
from datetime import datetime

import pytest
import tiebeam

from lab.answers import ask, assert_names, wait_for_answer
from lab.buckets import session
from lab.cluster import PATIENCE, program, wait_for
from lab.releases import daemon_of
from lab.render import Renderer, Server, mark_secret
from lab.servers import (
    SILENT_S,
    counts,
    listing,
    problems,
    report,
    start_waiting,
    states,
    tried,
    wait_for_state,
)
from lab.templates import HELD_TIMEOUT_S, holding
from lab.watchers import Service, metrics

FAILURE = "verify ended with status 1"
BAD_REPORTS = [
    *({key: bad} for key in ("host", "template") for bad in (None, 7, "", "x" * 256, "é" * 128)),
    {"error": "x" * 201},
    *({key: bad} for key in ("host", "template", "error") for bad in ("a\nb", "\x1b[2J")),
    *({key: "0" * 5000} for key in ("id", "tried", "installing")),
    *({key: -1} for key in ("silent_s", "retried", "uptime_ms")),
    {"stopped": "yes"},
    {"failing_s": "long"},
]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def service(cluster):
    with Service(cluster, reveal=True) as service:
        service.set({"port": 1})
        yield service


def command(service, *flags, status=0):
    ended = service.cluster.cli("template", "servers", "--name", service.name, *flags, check=False)
    assert ended.returncode == status, ended.stdout + ended.stderr
    return ended


def let_go(service, host, **fields):
    report(service, host, silent_s=1, **fields)
    wait_for("silence", lambda: states(service.cluster, path=service.path)[host] == "gone")


def test_each_state_follows_from_the_report_and_the_present_values(cluster, service):
    report(service, "good")
    report(service, "pending", tried=None)
    report(service, "bad", error=FAILURE)
    let_go(service, "silent", error=FAILURE)
    first = {"good": "current", "pending": "behind", "bad": "failing", "silent": "gone"}
    cluster.client.config_set(f"{service.path}2", "not read")
    assert states(cluster, name=service.name) == first
    [bad] = [row for row in listing(cluster, name=service.name).output if row["host"] == "bad"]
    assert datetime.fromisoformat(bad["seen"]).tzinfo
    assert (bad["template"], bad["user"], bad["error"]) == (service.name, service.name, FAILURE)
    service.set({"port": 2})
    assert states(cluster, name=service.name) == first | {"good": "behind", "bad": "behind"}
    service.set({"port": 1})
    report(service, "silent")
    assert states(cluster, name=service.name) == first | {"silent": "current"}


def test_silence_is_a_failure_only_in_the_installation_of_the_present_values(cluster, service):
    installing = {"tried": None, "installing": tried(service.connect().values().result())}
    report(service, "slow", **installing)
    report(service, "killed", silent_s=1, **installing)
    let_go(service, "stopped", stopped=True, **installing)
    first = {"slow": "behind", "killed": "failing", "stopped": "gone"}
    assert states(cluster, path=service.path) == first
    assert "killed: it went silent" in command(service, "--wait", "1h", status=1).stdout
    service.set({"port": 2})
    assert states(cluster, path=service.path) == first | {"killed": "gone"}


def test_filters(cluster, service):
    path = service.path
    report(service, "whole")
    report(service, "parts", paths=[f"{path}/port", f"{path}/name"], template="of-parts")
    for filters, hosts in [
        ({"name": service.name}, "whole"),
        ({"name": "of-part"}, ""),
        ({"path": service.parent}, "whole parts"),
        ({"path": f"{path}/port"}, "whole parts"),
        ({"path": f"{path}/port2"}, "whole"),
        ({"path": path[:-1]}, ""),
        ({"path": path, "name": "of-parts"}, "parts"),
    ]:
        assert states(cluster, **filters) == dict.fromkeys(hosts.split(), "current"), filters


def test_hosts_with_odd_names_stay_text(service):
    hosts = ["web[1-9999999999]", "web" + "9" * 40, "é1", "0", "a,b", "<b>\u202e"]
    for host in hosts:
        report(service, host, error=FAILURE)
    ended = command(service, "--wait", "1h", status=1)
    assert all(host.rstrip("\u202e") in ended.stdout for host in hosts)


def test_the_command_groups_hosts(service):
    for number in range(1, 6):
        report(service, f"web{number:02}", error=FAILURE if number in (1, 5) else None)
    failing, current = (line.split(None, 3) for line in command(service).stdout.splitlines())
    assert failing == [service.name, "failing", "2", f"web[01,05]: {FAILURE}"]
    assert current == [service.name, "current", "3", "web[02-04]"]
    assert len(json.loads(command(service, "--json").stdout)) == 5


def test_a_watcher_reports_its_failed_step_but_no_value_and_no_output(cluster, service, tmp_path):
    server = Server(service, tmp_path)
    gate = tmp_path / "gate"
    script = "while [ -e gate ]; do sleep 0.1; done; ! grep bad a.conf"
    server.write_template(verify=server.shell(script), timeout_s=HELD_TIMEOUT_S)
    server.render()
    assert not states(cluster, path=service.path), "a single run would soon count as gone"
    with server.watch() as watcher:
        row = wait_for_state(service, "current")
        assert (row["host"], row["template"]) == (socket.gethostname(), "web")
        with holding(gate):
            service.set("bad-lantern")
            watcher.wait_until("the reload", lambda: "bad-lantern" in server.reloads())
            wait_for_state(service, "behind")
        error = wait_for_state(service, "failing")["error"]
        assert "verify" in error and "lantern" not in error
        mark_secret(cluster, service.path)
        for secret in ("first", "second"):
            service.set(secret)
            assert not wait_for_state(service, "current")["error"]
            assert server.text() == secret


def test_an_error_of_the_text_is_reported_without_its_value(service, tmp_path):
    server = Server(service, tmp_path)
    server.write_template("{{ [1] | map(VALUE) | list }}", name="shop")
    service.set("lantern")
    with server.watch("--var", "name=web07"):
        row = wait_for_state(service, "failing")
    assert (row["host"], row["template"]) == ("web07", "shop")
    assert "lantern" not in row["error"]


def test_a_report_replaces_no_other_users_and_changes_nothing(cluster, service):
    with Service(cluster) as other:
        revision = report(service, "web", error=FAILURE)["revision"]
        assert report(other, "web", template=service.name)["revision"] == revision
        claim = {"host": "foreign", "template": service.name}
        reply = other.connect().values(paths=[service.path], report=claim).reply()
        assert reply["error"]["code"] == tiebeam.Forbidden.code
    rows = sorted((row["user"], row["state"]) for row in listing(cluster, name=service.name).output)
    assert rows == [(service.name, "failing"), (other.name, "current")]


def test_a_bad_report_is_refused(cluster, service):
    line = service.connect()
    for bad in BAD_REPORTS:
        reply = line.values(report={"host": "web", "template": "shop"} | bad).reply()
        assert reply.get("error", {}).get("code") == tiebeam.InvalidArguments.code, bad
    longest = {"template": "t" * 255, "error": "e" * 200, "silent_s": 2**32 - 1}
    report(service, "h" * 255, **longest, failing_s=2**32 - 1, of_a_later_version=1)
    assert states(cluster, path=service.path) == {"h" * 255: "failing"}
    assert "has been failing since" in ask(cluster.client, "h" * 255)["answers"][0]


def test_failures_show_in_problems_metrics_and_answers_but_not_to_everybody(make_cluster):
    cluster = make_cluster()
    node, monitor = cluster.master(), cluster.user("prometheus", "monitor")
    with Service(cluster) as service, session(cluster) as http, service.client() as holder:
        service.set({"port": 1})
        other = {"paths": [f"{service.path}/other"], "template": "fresh"}
        let_go(service, "lost", **other)
        report(service, "new", error=FAILURE, **other)
        report(service, "ledger-ok", template="payroll")
        for number in range(3):
            report(service, f"ledger{number}", template="payroll", error="unpaid", failing_s=61)
        wanted = {"failing": 4, "current": 1, "gone": 1}
        wait_for("the metric", lambda: counts(cluster, node) == wanted, pause=0.5)
        assert metrics(cluster, node)["templates_mostly_gone"] == 0, "half are not most"
        [problem] = problems(cluster, "template servers")
        assert_names(problem, "payroll", "3 servers", "tiebeam template release --retry")
        assert problem in cluster.cli("status", check=False).stdout
        by_state = "ledger0, ledger1, ledger2 failing; ledger-ok current"
        wait_for_answer(cluster.client, f"{service.path}/port", by_state)

        seen = [http.get(f"{node.url}/health/ready").text, metrics(cluster, node)]
        for client in (holder, monitor):
            seen += [client.exec("cluster_info").output, ask(client)]
            with pytest.raises(tiebeam.Forbidden):
                client.exec("template_servers")
        assert "3 servers" in str(seen)
        assert not re.search("payroll|ledger|unpaid", str([seen, ask(holder, service.path)]))


def test_a_wait_ends_with_its_time_or_the_first_failure(cluster, service):
    report(service, "slow", tried=None)
    assert "slow" in command(service, "--wait", "1s", status=1).stderr
    report(service, "bad", error=FAILURE)
    assert FAILURE in command(service, "--wait", "1h", status=1).stdout
    assert not list(cluster.client.history(name="template_servers"))


def test_a_change_whose_wait_loses_the_cluster_does_not_look_unstarted(make_cluster, tmp_path):
    cluster = make_cluster()
    service = Service(cluster)
    service.set("old")
    report(service, "slow", tried=None)
    argv = [program("tiebeam"), "config", "set", service.path, "new", "--wait", "--retry-for", "5"]
    with service, Renderer(argv, cluster.cli_environment(), tmp_path / "log") as waiting:
        waiting.wait_for_log("waiting for servers")
        cluster.nodes[0].kill9()
        assert waiting.process.wait(PATIENCE) == 5
        assert "cannot wait for it" in waiting.log()


@pytest.mark.long
def test_a_wait_needs_one_server_and_passes_over_those_that_are_gone(service, tmp_path):
    """Takes long, because in a node's first 45 s a wait expects more servers."""
    command(service, "--wait", "1h", status=1)
    let_go(service, "lost")
    command(service, "--wait", "1h", status=1)
    report(service, "slow", tried=None)
    with start_waiting(service, tmp_path) as waiting:
        assert "slow" in command(service, "--wait", "1s", status=1).stdout
        assert waiting.process.poll() is None
        report(service, "slow")
        assert waiting.process.wait(PATIENCE) == 0
        assert re.search("warning.*gone", waiting.log())


@pytest.mark.long
def test_a_real_failure_becomes_a_problem_and_a_revoked_token_silence(cluster, service, tmp_path):
    """One test has all of these, because each takes over a minute."""
    (tmp_path / "revoked").mkdir()
    (tmp_path / "splayed").mkdir()
    failing = Server(service, tmp_path)
    failing.write_template(name="lasting", verify=failing.shell("! grep bad a.conf"))
    revoked, splayed = (Server(Service(cluster), tmp_path / it) for it in ("revoked", "splayed"))
    for server in (revoked, splayed):
        server.write_template(name=server.folder.name)
        server.service.set("first")
    with failing.watch(), revoked.watch(), splayed.watch("--splay", "100000h"):
        for server in (failing, revoked, splayed):
            wait_for_state(server.service, "current")
        service.set("bad")
        splayed.service.set("second")
        wait_for_state(service, "failing")
        revoked.service.set("second")
        wait_for_state(revoked.service, "current")
        cluster.output("token_revoke", username=revoked.service.name, name="web")
        wait_for("the problem", lambda: problems(cluster, "lasting"), 60 + PATIENCE, pause=1)
        service.set("good")
        wait_for("its end", lambda: not problems(cluster, "lasting"), pause=1)
        wait_for_state(revoked.service, "gone")
        assert [*states(cluster, name="splayed").values()] == ["behind"]


def report_many(service, numbers):
    line = service.connect()
    for start in range(0, len(numbers), 100):
        calls = []
        for number in numbers[start : start + 100]:
            claim = {"host": f"h{number}", "template": service.name, "silent_s": SILENT_S}
            params = [{"paths": [service.path], "report": claim}]
            calls.append({"jsonrpc": "2.0", "id": number, "method": "values", "params": params})
        line.http.request("POST", "/", json.dumps(calls), line.headers)
        assert all("result" in reply for reply in line.reply())


@pytest.mark.long
def test_past_its_limits_a_node_drops_the_oldest_of_the_user_with_most(make_cluster):
    cluster = make_cluster()
    modest, greedy, *others = (Service(cluster) for _ in range(7))
    report(modest, "oldest")
    report_many(greedy, range(10_100))
    assert set(states(cluster, name=greedy.name)) == {f"h{it}" for it in range(100, 10_100)}
    for other in others:
        report_many(other, range(8_020))
    report_many(modest, range(99))
    assert set(states(cluster, name=greedy.name)) == {f"h{it}" for it in range(300, 10_100)}
    assert states(cluster, name=modest.name)["oldest"] == "current"
    wait_for(
        "the metric",
        lambda: counts(cluster, cluster.master()) == {"behind": 49_999, "current": 1},
        pause=1,
    )
    assert "h[300-10099]" in cluster.cli("template", "servers").stdout


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_a_watcher_of_6808c253_works_and_is_not_listed(cluster, service, tmp_path):
    older = daemon_of("TIEBEAM_6808C253")
    server = Server(service, tmp_path)
    own, server.argv[0] = server.argv[0], older.with_name("tiebeam")
    with server.watch() as watcher:
        watcher.wait_for_log("changed:")
        cluster.output("template_release")
        service.set("second")
        watcher.wait_for_log("changed:", 2)
        assert not states(cluster, path=service.path)
    # Its record has no incarnation, which must not pass for a restore.
    service.set("third")
    server.argv[0] = own
    with server.watch():
        wait_for_state(service, "current")
    assert server.reloads()[1:] == ["second", "third"]
