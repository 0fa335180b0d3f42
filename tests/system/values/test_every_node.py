"""`values` on three voters and a learner, also while they are cut off, frozen or dead."""

import collections
import concurrent.futures
import contextlib
import functools
import itertools
import json

import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, QUICK_ELECTIONS, wait_for
from lab.render import Server
from lab.seeds import dice
from lab.watchers import POLL_S, Service, digests, metrics, wait_for_watchers
from network.clients import beside
from network.distance import open_far_cluster
from network.nodes import open_cluster, repair
from values.layers import Layers, production, take
from values.path_log import check_log
from values.register import Call, Register, violations
from values.repeating import repeating
from values.vault import new_password


def add_learner(cluster):
    node = cluster.new_node()
    cluster.join(node, role="learner")
    return node


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 3, {}) as cluster:
        add_learner(cluster)
        yield cluster


@pytest.fixture
def cluster(shared):
    """`roles()` gives the master, two followers and the learner."""
    repair(shared)
    return shared


@pytest.fixture
def service(cluster):
    """Every node has its value `one`."""
    with Service(cluster, may=["config_get", "config_set"]) as service:
        service.set("one")
        for node in cluster.nodes:
            wait_for("the value", lambda node=node: service.get(service.path, node).is_success)
        yield service


def assert_refuses(service, node, **query):
    answer = service.connect(node).values(**query).http.getresponse()
    text = answer.read().decode()
    assert answer.status == 503 or "error" in json.loads(text), text
    assert "digest" not in text


def restart_alone(node):
    node.kill9()
    node.start(wait=False)
    wait_for("the node listens", lambda: node.status("/health/live") == 200)


def test_every_node_answers_and_wakes_its_own_watchers(cluster, service):
    watchers = [service.connect(node).watch_values() for node in cluster.nodes]
    for node in cluster.nodes:
        wait_for_watchers(cluster, 1, [node])
        assert metrics(cluster, node)["waiting_calls"] == 0
    revision = service.set("two").revision
    for node, watcher in zip(cluster.nodes, watchers, strict=True):
        assert service.get(service.path, node).json() == "two"
        answer = watcher.result()
        entry = answer["paths"][service.path]
        assert (answer["stale"], entry["revision"], entry["value"]) == (False, revision, "two")


def test_older_methods_still_redirect(cluster, service):
    call = service.connect(cluster.nodes[-1]).watch(known="")
    assert call.http.getresponse().status == 302


@pytest.mark.parametrize("job", ["token_revoke", "user_modify", "permit_revoke"])
def test_a_watch_on_a_learner_ends_with_its_right(cluster, service, job):
    learner = cluster.nodes[-1]
    wait_for_watchers(cluster, 0, [learner])
    watcher = service.connect(learner).watch_values()
    wait_for_watchers(cluster, 1, [learner])
    params, error = {
        "token_revoke": ({"username": service.name, "name": "web"}, "login_required"),
        "user_modify": ({"username": service.name, "login_enabled": False}, "login_required"),
        "permit_revoke": ({"permit": service.permit}, "forbidden"),
    }[job]
    cluster.output(job, params)
    if job == "permit_revoke":
        service.set("later")
    with contextlib.suppress(ConnectionError):
        answer = watcher.http.getresponse()
        print(job, answer.status, text := answer.read().decode())
        assert answer.status == 401 or error in text
    wait_for_watchers(cluster, 0, [learner])
    assert service.get(service.path, learner).status_code == (403 if error == "forbidden" else 401)


@pytest.mark.parametrize("job", ["token_revoke", "permit_revoke"])
def test_a_node_that_lags_checks_rights_on_the_state_that_it_answers_from(cluster, service, job):
    learner = cluster.nodes[-1]
    token = {"username": service.name, "name": "web"}
    cluster.network.isolate(learner)
    cluster.output(job, token if job == "token_revoke" else {"permit": service.permit})
    service.set("later")
    call = service.connect(learner).values()
    get = beside(service.get, service.path, learner)
    # Both calls get the time to pass the check of their login.
    concurrent.futures.wait([get], 0.2)
    cluster.network.heal()
    with contextlib.suppress(ConnectionError):
        assert b"digest" not in call.http.getresponse().read()
    assert get.result(PATIENCE).status_code in (401, 403, 503)


@pytest.mark.long
def test_a_node_that_lags_does_not_call_a_new_token_wrong(cluster):
    """A client tries another node after a 503, and gives up after a 401."""
    learner = cluster.nodes[-1]
    cluster.network.isolate(learner)
    with Service(cluster) as service:
        service.set("one")
        call = service.connect(learner).values()
        assert service.get(service.path, learner).status_code == 503
        assert call.http.getresponse().status != 401


@contextlib.contextmanager
def fault_of(name, cluster):
    """Yields the nodes that the fault parts from the majority."""
    master, follower, _, learner = cluster.roles()
    parted = {
        "follower and learner": [follower, learner],
        "master": [master],
        "master and learner": [master, learner],
        "frozen master": [master],
        "killed master": [master],
    }[name]
    if name == "frozen master":
        master.pause()
    elif name == "killed master":
        master.kill9()
    else:
        for one, other in itertools.permutations(cluster.nodes, 2):
            if (one in parted) != (other in parted):
                cluster.network.drop(one, other)
    try:
        yield parted
    finally:
        master.resume()
        cluster.network.heal()
        if name == "killed master":
            master.start()


@pytest.mark.parametrize(
    "fault", ["follower and learner", pytest.param("master", marks=pytest.mark.long)]
)
def test_a_revoked_permit_gets_no_secret_from_any_node(cluster, tmp_path, fault):
    with Layers(cluster, reveal=True) as chat, contextlib.ExitStack() as stack:
        old, new, loops, polls = chat.add_secret(), new_password(), {}, []
        for node in cluster.nodes:
            client = stack.enter_context(chat.client_of([node]))
            stream = client.follow_values(chat.paths, reveal=True, cache=tmp_path / node.name)
            assert take(stream) == production(password=old)
            loops[node] = beside(next, stream)
            known = digests(chat.connect(node).values().result())
            polls.append(chat.connect(node).values(POLL_S, known=known, reveal=True, stale=True))
        wait_for_watchers(cluster, 2 * len(cluster.nodes))
        with fault_of(fault, cluster) as parted:
            others = [node for node in cluster.nodes if node not in parted]
            login = {"user": "admin", "password": PASSWORD, "timeout": PATIENCE, "learn": False}
            with tiebeam.Client(cluster.master_among(others).url, ca=chat.tls, **login) as admin:
                admin.exec("permit_revoke", {"permit": chat.permit})
                admin.config_set(chat.secret, new)
            # The calls run together, because each may wait for an election.
            gets = {
                (node, flags): beside(chat.get, f"{chat.secret}?{flags}", node)
                for node in cluster.nodes
                for flags in ("reveal", "reveal&stale", "reveal&stale&raw")
            }
            for node in parted:
                answer = chat.connect(node).values(reveal=True, stale=True).result()
                assert answer["stale"] and "db7" in str(answer) and old not in str(answer)
            for (node, flags), get in gets.items():
                status = get.result(PATIENCE).status_code
                assert status == (503 if node in parted else 403), (node.name, flags)
            for node in others:
                assert isinstance(loops[node].exception(PATIENCE), tiebeam.Forbidden)
        for node, loop in loops.items():
            assert isinstance(loop.exception(PATIENCE), tiebeam.Forbidden)
            assert not (tmp_path / node.name).exists()
        for poll in polls:
            text = poll.http.getresponse().read().decode()
            assert old not in text and new not in text


@pytest.mark.long
def test_follow_values_leaves_a_node_that_is_cut_off_or_starts_from_its_cache(cluster, tmp_path):
    master, *_, learner = cluster.roles()
    chat, cache = Layers(cluster, reveal=True), tmp_path / "values"
    old, new = chat.add_secret(), new_password()
    with chat.client_of([learner, master]) as client, chat.client_of([learner]) as alone:
        stream = client.follow_values(chat.paths, reveal=True)
        assert take(stream) == take(alone.follow_values(chat.paths, reveal=True, cache=cache))
        waiting = beside(next, stream)
        wait_for_watchers(cluster, 1, [learner])
        cluster.network.isolate(learner)
        cluster.client.config_set(chat.secret, new)
        assert waiting.result(PATIENCE) == production(password=new)
        cached = alone.follow_values(chat.paths, reveal=True, cache=cache)
        assert take(cached) == production(password=old)
        with chat.client_of([learner, master]) as late:
            assert take(late.follow_values(chat.paths, reveal=True)) == production(password=new)
        cluster.network.heal()
        assert take(cached) == production(password=new)


def live_through(fault, cluster, register):
    with fault_of(fault, cluster) as parted:
        others = [node for node in cluster.nodes if node not in parted]
        wait_for("a change", lambda: register.write(cluster.master_among(others)))
        # These begin after a change that their nodes cannot have.
        late = [beside(register.read, node) for node in parted]
        for node in others:
            wait_for(f"a read on {node.name}", functools.partial(register.read, node))
        concurrent.futures.wait(late, 0.5)
    for read in late:
        read.result(2 * PATIENCE)
    for node in cluster.nodes:
        wait_for(f"a read on {node.name}", functools.partial(register.read, node))


FAULTS = ["follower and learner", "master", "frozen master", "master and learner", "killed master"]
# A node asks for the read index again after two heartbeats.
READ_RETRY_S = 0.4


def check_reads(cluster, service, faults):
    """Returns the calls."""
    register = Register(service)
    wait_for("a first value", lambda: register.write(cluster.master()))

    def write_and_read(node, count=1):
        if register.write(node, count):
            # A node learns of a commit after the client does.
            register.read(next(turns))

    turns = itertools.cycle(cluster.nodes)
    writers = [write_and_read, functools.partial(write_and_read, count=6)]
    steps = itertools.product([register.read] * 2 + writers, cluster.nodes)
    with repeating([functools.partial(*step) for step in steps], pause=0.1):
        for fault in faults:
            live_through(fault, cluster, register)
    counts = collections.Counter(f"{it.kind}s on {it.node}" for it in register.calls if it.revision)
    print(f"{len(faults)} faults: {dict(sorted(counts.items()))}")
    assert not violations(register.calls)
    values = check_log(cluster, service.path, register.answers)
    assert all(values[call.revision] == call.value for call in register.calls if call.revision)
    return register.calls


def check_that_stale_reads_are_found(cluster, service):
    register = Register(service)
    wait_for("a first value", lambda: register.write(cluster.master()))
    assert all(register.read(node) for node in cluster.nodes)
    with fault_of("follower and learner", cluster) as parted:
        wait_for("a change", lambda: register.write(cluster.master()))
        assert not violations(register.calls)
        assert all(register.read(node, stale=True)["stale"] for node in parted)
    print(*(found := violations(register.calls)), sep="\n")
    assert len(found) == len(parted)


@pytest.mark.parametrize(
    "faults", [FAULTS[:1], pytest.param(FAULTS * 3, marks=pytest.mark.long)], ids=["one", "all"]
)
def test_reads_are_linearizable(cluster, service, faults):
    check_reads(cluster, service, faults)


@pytest.mark.long
def test_a_read_without_the_read_index_fails_the_check(cluster, service):
    check_that_stale_reads_are_found(cluster, service)


@pytest.mark.long
def test_reads_are_linearizable_if_each_read_index_comes_after_its_retry(tmp_path_factory):
    with open_far_cluster(tmp_path_factory.mktemp("c")) as cluster, contextlib.ExitStack() as stack:
        learner = add_learner(cluster)
        service = stack.enter_context(Service(cluster, may=["config_get", "config_set"]))
        # A follower's read takes two round trips.
        cluster.set_round_trip(0.75 * READ_RETRY_S)
        calls = check_reads(cluster, service, FAULTS)
        reads = [call for call in calls if (call.kind, call.node) == ("read", learner.name)]
        assert min(read.ended - read.began for read in reads) > READ_RETRY_S
        repair(cluster)
        check_that_stale_reads_are_found(cluster, service)


@pytest.mark.parametrize(
    ("calls", "is_linearizable"),
    [
        ([("write", 2, 2, 5, 20), ("read", 1, 3, 6, 10), ("read", 2, 3, 4, 20)], True),
        ([("write", 2, 2), ("read", 1, 3, 4, 10), ("read", 2, 5, 6, 20)], True),
        ([("write", 2, 2, 3, 20), ("read", 1, 4, 5, 10)], False),
        ([("write", 2, 2), ("read", 2, 3, 4, 20), ("read", 1, 5, 6, 10)], False),
        ([("read", 2, 2, 3, 20), ("write", 2, 4, 5, 20)], False),
        ([("read", 2, 2, 3, 10)], False),
    ],
    ids=["overlap", "no answer", "old", "back in time", "future", "never written"],
)
def test_the_check(calls, is_linearizable):
    history = [Call("write", 1, 0, 1, 10), *(Call(*call) for call in calls)]
    assert (not violations(history)) == is_linearizable


def test_without_a_majority_only_a_stale_read_answers(cluster, service, tmp_path):
    master, other, last, learner = cluster.roles()
    words = ["config", "get", "--stale", service.path]
    master.kill9()
    other.kill9()
    # The calls run together, because each may wait for an election.
    refusals = [beside(assert_refuses, service, node) for node in (last, learner)]
    refusals.append(beside(Server(service, tmp_path).render, "--retry-for=0", status=4))
    targets = [service.path, f"{service.path}?stale", "app/other?stale"]
    gets = [beside(service.get, target, learner) for target in targets]
    for moment in ("before", "after"):
        # A program that waited for a master would outlast the test's patience.
        ended = cluster.cli("--retry-for=1h", *words)
        print(f"{moment} a restart: tiebeam {' '.join(words)}\n{ended.stderr}{ended.stdout}")
        assert ended.stdout == "one\n" and "may be old" in ended.stderr
        for node in (last, learner):
            with service.client(node) as client:
                answer = client.values([service.path], stale=True)
            assert answer["stale"] and answer["paths"][service.path]["value"] == "one"
        if moment == "before":
            assert [get.result(PATIENCE).status_code for get in gets] == [503, 200, 403]
            for refusal in refusals:
                refusal.result(PATIENCE)
            restart_alone(last)
            restart_alone(learner)


@pytest.mark.long
def test_the_first_stale_read_after_a_restart_has_the_whole_log(cluster):
    learner = cluster.nodes[-1]
    for number in range(400):
        cluster.client.config_set("app/filler", number)
    with Service(cluster) as service:
        service.set("one")
        assert service.get(service.path, learner).json() == "one"
        cluster.network.isolate(learner)
        restart_alone(learner)

        def answer_after_replay():
            answer = service.get(f"{service.path}?stale", learner)
            return answer.status_code != 503 and answer.raise_for_status()

        answer = wait_for("an answer", answer_after_replay)
        assert (answer.json(), answer.headers["tiebeam-stale"]) == ("one", "true")


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "status"),
    [
        ({"rpc.stale_reads": False}, 503),
        ({"files.private_needs_master": True}, 503),
        ({"files.private_needs_master": True, "rpc.stale_reads": True}, 200),
    ],
    ids=["off", "off as for files", "on against files"],
)
def test_a_node_can_refuse_stale_reads(cluster, service, settings, status):
    learner, target = cluster.nodes[-1], f"{service.path}?stale"
    usual = learner.settings
    learner.settings = usual | settings
    try:
        learner.restart()
        assert service.get(target, learner).json() == "one"
        cluster.network.isolate(learner)
        assert service.get(target, learner).status_code == status
        if status == 503:
            assert_refuses(service, learner, stale=True)
    finally:
        learner.settings = usual
        learner.kill9()


@pytest.mark.long
def test_a_client_ignores_a_stale_answer_that_is_older_than_what_it_has_seen(cluster, service):
    master, _, _, learner = cluster.roles()
    cluster.network.isolate(learner)
    service.set("two")
    login = {"ca": service.tls, "token": service.token, "learn": False}
    with tiebeam.Client([master.url, learner.url], timeout=20, **login) as client:
        assert client.values([service.path])["paths"][service.path]["value"] == "two"
        assert service.get(f"{service.path}?stale", learner).json() == "one"
        master.kill9()
        with pytest.raises(tiebeam.Unreachable):
            client.values([service.path], stale=True)


@pytest.mark.long
def test_a_removed_node_refuses(cluster, service):
    node = add_learner(cluster)

    def refuses():
        # The daemon may also end.
        with contextlib.suppress(OSError):
            call = service.connect(node).values(stale=True)
            return b"digest" not in call.http.getresponse().read()
        return not node.running

    try:
        assert not refuses()
        cluster.output("node_remove", nid=node.id, force=True)
        wait_for("a refusal", refuses)
        node.kill9()
        node.start(wait=False)
        wait_for("its start", lambda: not node.running or node.status("/health/live"))
        assert refuses()
    finally:
        node.close()
        cluster.nodes.remove(node)


@pytest.mark.long
def test_eight_clients_count_to_120(cluster, service):
    service.set(0)

    def count(node):
        with service.client(node) as client:
            for _ in range(15):
                client.config_update(service.path, lambda value: value + 1)

    for counter in [beside(count, node) for node in cluster.nodes * 2]:
        counter.result(5 * PATIENCE)
    assert cluster.client.config_get(service.path) == 120


@pytest.mark.long
def test_the_sum_of_two_paths_stays_through_20_kills_of_the_master(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    cluster.add_learner()
    paths = left, right = "app/left/amount", "app/right/amount"
    cluster.client.config_change(set={left: 1000, right: 0})
    service = Service(cluster, may=["config_get", "config_set"], paths=paths)
    generator, sums, moved = dice(), [], []

    def read(client):
        entries = client.values(paths)["paths"]
        sums.append(sum(entry["value"] for entry in entries.values()))
        return entries

    def move(client):
        now, amount = read(client), generator.randint(1, 99)
        new = {left: now[left]["value"] - amount, right: now[right]["value"] + amount}
        with contextlib.suppress(tiebeam.ConflictOutcome):
            client.config_change(set=new, expect={path: now[path]["revision"] for path in paths})
            moved.append(amount)

    with contextlib.ExitStack() as stack:
        movers = [cluster.connect() for _ in range(8)]
        # A writer ends up at the master, so further clients read on each node.
        readers = [stack.enter_context(service.client(node)) for node in cluster.nodes]
        steps = [functools.partial(move, client) for client in movers]
        steps += [functools.partial(read, client) for client in readers]
        with repeating(steps, pause=0.02):
            for _ in range(20):
                master = cluster.master()
                master.kill9()
                goal = len(moved) + 10
                wait_for("further moves", lambda goal=goal: len(moved) >= goal)
                master.start()
    print(f"20 kills, {len(moved)} moves, {len(sums)} reads with the sums {set(sums)}")
    assert set(sums) == {1000}
    assert cluster.client.config_get(right) == sum(moved), "a move is lost or doubled"
