"""The second factor beside teams, the history, feeds, other changes and a failover."""

import itertools
import json
import re

import pytest
import tiebeam

from lab.approvals import in_hours, plan
from lab.cluster import PASSWORD, wait_for
from lab.receiver import Receiver
from lab.records import wait_for_record
from lab.team import issue_permits
from lab.totp import Clock, enrol, session_of
from limits.grown import take_snapshot
from sign_on.factors import answer, ask_for_factors, new_administrator
from sign_on.logins import entry, named_problems, rpc

ENROL, REMOVE = "user_totp_enrol", "user_totp_remove"
# These parts of State follow the time and any job: recent calls' ids, and the history's marks.
BY_THE_CLOCK = {"requests", "last_checkpoint", "read_marks"}


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    return Clock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def cluster(make_module_cluster, clock):
    return ask_for_factors(make_module_cluster(environment=clock.environment))


@pytest.fixture
def name(cluster):
    return new_administrator(cluster)


def enrolment_of(cluster, name):
    """The id of the job, once its record is final."""
    [record] = wait_for("an enrolment", lambda: [*cluster.client.history(name=ENROL, user=name)])
    return wait_for_record(cluster, record["job"])


def read(client, job, **params):
    return client.exec(job, params, volatile=True).output


def guess(cluster, name, factor):
    return answer(cluster, name, PASSWORD, None, factor.wrong_code())


def test_a_teams_member_enrols_and_sees_only_her_own_factor(cluster, clock):
    issue_permits(cluster)
    (_, token), (emils, _) = (enrol(cluster, name, clock=clock) for name in ("dana", "emil"))
    own, other = enrolment_of(cluster, "dana"), enrolment_of(cluster, "emil")
    for _ in range(5):
        guess(cluster, "emil", emils)
    wait_for("a problem", lambda: "guesses codes" in named_problems(cluster))
    with session_of(cluster, token) as dana:
        dana.config_set("app/shop/port", 80)
        assert read(dana, "user_info", username="dana")["has_totp"]
        assert [record["job"] for record in dana.history(name=ENROL)] == [own]
        assert own in [row.get("job") for row in read(dana, "what_happened", about="dana")["rows"]]
        assert not read(dana, "what_happened", about="user:emil")["rows"]
        for job in ("cluster_info", "what_happened"):
            assert "emil" not in str(read(dana, job)), job
        with pytest.raises(tiebeam.UnknownJobId):
            dana.info(other)
        for job, params in [
            ("user_info", {"username": "emil"}),
            ("user_list", {}),
            ("config_get", {"path": "users/emil"}),
            (REMOVE, {"username": "emil"}),
            (REMOVE, {"username": "dana"}),
        ]:
            with pytest.raises(tiebeam.Forbidden):
                dana.exec(job, params)
    assert entry(cluster, "emil")["has_totp"]


def test_what_happened_names_the_enrolment_and_the_removal(cluster, clock, name):
    factor, _ = enrol(cluster, name, clock=clock)
    enrolment = enrolment_of(cluster, name)
    removal = cluster.client.exec(REMOVE, {"username": name}, reason="lost phone").job_id
    wait_for_record(cluster, removal)
    wait_for("the login", lambda: "1 login " in cluster.cli("what-happened", name).stdout)
    print(cluster.cli("what-happened", name).stdout)
    told = read(cluster.client, "what_happened", about=name)
    rows = {row.get("job"): str(row) for row in told["rows"]}
    assert ENROL in rows[enrolment] and REMOVE in rows[removal]
    assert "lost phone" in rows[removal]
    assert factor.secret not in str(told)
    for job in (enrolment, removal):
        [sentence] = (one for one in told["answers"] if re.search(rf"job {job}\b", one))
        assert "second factor" in sentence and "password" not in sentence


def test_a_feed_gets_the_enrolment_without_its_secret(cluster, clock, name):
    with Receiver() as chat, Receiver() as siem:
        cluster.output("feed_set", name="chat", to=chat.url, what={"names": [ENROL]})
        cluster.output("feed_set", name="siem", to=siem.url, what={"kinds": ["modify", "access"]})
        factor, token = enrol(cluster, name, clock=clock)
        job = enrolment_of(cluster, name)
        message = chat.about(job)
        print(message)
        # A feed keeps the order of the history, so nothing earlier comes after this job.
        siem.about(cluster.client.config_set("app/later", 1).job_id)
        for feed in ("chat", "siem"):
            cluster.output("feed_remove", name=feed)
    assert (message["data"]["name"], message["data"]["user"]) == (ENROL, name)
    assert set(chat.jobs()) == {job} and job in siem.jobs()
    sent = b"".join(post.body for post in chat.posts + siem.posts).decode()
    assert not [secret for secret in (factor.secret, PASSWORD, token) if secret in sent]


def test_an_unrelated_change_neither_fails_nor_waits_nor_needs_a_code(cluster, clock, name):
    admin, path = cluster.client, f"app/{name}"
    admin.config_set(path, {"planned": 0, "waiting": 0, "deferred": 0, "own": 0})
    planned = plan(admin, "config_set", {"path": f"{path}/planned", "value": 1})
    waiting = admin.config_set(f"{path}/waiting", 1, confirm_within_s=7200).job_id
    factor, token = enrol(cluster, name, clock=clock)
    with session_of(cluster, token) as dana:
        later = in_hours(1 + clock.ahead_s / 3600)
        deferred = dana.start(
            "config_set", {"path": f"{path}/deferred", "value": 1}, not_before=later
        )
        assert answer(cluster, name, PASSWORD, None, factor.code()) == "token"
        clock.advance(3660)
        assert cluster.result(deferred).ok, "a code leaves her entry alone"
        assert "too many codes" in [guess(cluster, name, factor) for _ in range(5)][-1]
        with pytest.raises(tiebeam.CodeRequired):
            dana.exec("group_list", volatile=True)
        dana.config_set(f"{path}/own", 1)
    admin.exec("config_set", plan=planned)
    cluster.output("config_revert", job_id=waiting)
    assert entry(cluster, name)["has_totp"], "the revert takes no later enrolment along"
    cluster.output(REMOVE, username=name)
    assert admin.config_get(path) == {"planned": 1, "waiting": 0, "deferred": 1, "own": 1}


def sizes_in_state(cluster):
    """The bytes of each part of the replicated state, as a new snapshot has it."""
    # A head of 4 KiB, then chunks of 1 MiB behind a checksum each, which hold a line and JSON.
    chunks, step = take_snapshot(cluster, cluster.nodes[0]).read_bytes()[4096:], 4 + 2**20
    body = b"".join(chunks[at + 4 : at + step] for at in range(0, len(chunks), step))
    state = json.loads(body.partition(b"\n")[2])
    return {part: len(json.dumps(value)) for part, value in state.items()}


def logins(cluster, clock):
    """Each uses a new code, and its session then guesses one."""
    name = new_administrator(cluster)
    factor, _ = enrol(cluster, name, clock=clock)
    while True:
        clock.advance(30)
        token = cluster.client.call("user_login", [name, PASSWORD, None, factor.code()])["token"]
        refusal = rpc(cluster, "user_verify", factor.wrong_code(), auth=(name, token)).json()
        assert refusal["error"]["data"]["name"] == "code_required"
        yield


def enrolments(cluster, clock):
    """Each user loses nine phones, and is deleted with the tenth."""
    for number in itertools.count():
        cluster.user(name := f"careless{number}", "ops")
        for job in [REMOVE] * 9 + ["user_delete"]:
            enrol(cluster, name, clock=clock)
            cluster.output(job, username=name)
            yield


@pytest.mark.long
@pytest.mark.parametrize("use", [logins, enrolments])
def test_nothing_accumulates_up_to_the_300th_use(make_cluster, tmp_path, use):
    clock = Clock(tmp_path)
    cluster = ask_for_factors(make_cluster(environment=clock.environment))
    uses = use(cluster, clock)

    def sizes_after(count):
        for _ in range(count):
            next(uses)
        return sizes_in_state(cluster)

    # By then, the lists of used codes and of sessions that have guessed are full.
    early, late = sizes_after(100), sizes_after(200)
    growth = {part: late[part] - early.get(part, 0) for part in late.keys() - BY_THE_CLOCK}
    print(f"bytes of credentials: {early['credentials']}, then {late['credentials']}")
    print(f"growth of State in bytes: {sum(growth.values())}")
    assert sum(growth.values()) < 200, f"a byte or more for each use: {growth}"


@pytest.mark.long
def test_wrong_codes_are_still_counted_after_the_masters_death(make_cluster):
    cluster = make_cluster(3)
    cluster.user("dana", "exausers")
    factor, token = enrol(cluster, "dana")
    with session_of(cluster, token) as session:
        for _ in range(4):
            assert guess(cluster, "dana", factor) == "code_required code"
            with pytest.raises(tiebeam.CodeRequired):
                session.verify(factor.wrong_code())
    assert "totp_guessed" not in entry(cluster, "dana")
    cluster.master().kill9()
    assert "too many codes" in guess(cluster, "dana", factor)
    assert "too many codes" in answer(cluster, "dana", PASSWORD, None, factor.code())
    with session_of(cluster, token) as session, pytest.raises(tiebeam.Forbidden, match="too many"):
        session.verify(factor.wrong_code())
    wait_for("a problem", lambda: "guesses codes" in named_problems(cluster))
