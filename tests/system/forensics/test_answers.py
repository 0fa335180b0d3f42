"""What `what_happened` and `config_log` say, and what they must not claim."""

import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import tiebeam

from lab.cluster import PASSWORD, new_id, wait_for
from lab.records import wait_for_record
from lab.shell import Shell
from lab.site import open_site

COMMANDS = {"exec.enabled": True, "exec.allow": "/bin/sh"}
ALL_CLEAR = "had no outage"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(settings=COMMANDS)


def now(**later):
    return (datetime.now(UTC) + timedelta(**later)).isoformat()


def ask(cluster, about=None, caller=None, **params):
    """The output of `what_happened`, with its answers as one text in `said`."""
    params |= {"about": about} if about else {}
    output = (caller or cluster.client).exec("what_happened", params, volatile=True).output
    return output | {"said": "\n".join(output["answers"])}


def jobs(answer):
    return [row["job"] for row in answer["rows"] if "job" in row]


def ask_after(cluster, job, about=None, **params):
    """The answer once the history has this job, which must be among its rows."""
    wait_for_record(cluster, job)
    answer = ask(cluster, about, **params)
    assert job in jobs(answer), answer
    return answer


def text_of(answer, job):
    (text,) = (row["text"] for row in answer["rows"] if row.get("job") == job)
    return text


def rows_of(answer, what):
    return [row for row in answer["rows"] if row["what"] == what]


def create_user(cluster, name, group, **more):
    login = {"username": name, "password": PASSWORD, "userid": new_id()}
    return cluster.exec("user_create", group=group, **login, **more).check().job_id


def user(cluster, name, group="exaadm"):
    create_user(cluster, name, group)
    return cluster.connect(name)


def script(text, node=11):
    return {"argv": ["/bin/sh", "-c", text], "nodes": [node]}


def test_a_new_account_sees_its_own_jobs_and_an_administrator_those_of_both(cluster):
    old = user(cluster, "kim").config_set("app/payroll", "confidential").job_id
    deletion = cluster.exec("user_delete", username="kim").check().job_id
    kim = user(cluster, "kim", "exausers")
    new = kim.exec("user_passwd", {"username": "kim", "password": "x" * 20}).job_id
    answer = ask_after(cluster, new, "kim")
    assert old in jobs(answer)
    assert any("deleted" in one and deletion in one for one in answer["answers"]), answer["said"]
    own = ask(cluster, "kim", cluster.connect("kim", "x" * 20))
    assert jobs(own) == [new]
    assert "confidential" not in str(own)


@pytest.mark.long
def test_many_later_changes_alter_no_answer(make_cluster):
    cluster = make_cluster()
    alice, admin = user(cluster, "alice"), cluster.client
    since = now()
    first = alice.config_set("app/port", 80).job_id
    admin.config_set("app/port", 81)
    alice.config_set("app/gone", 1)
    last = admin.config_delete("app/gone").job_id
    period = {"since": since, "until": now()}
    ask_after(cluster, last, **period)

    def told():
        answers = [ask(cluster, "app/port"), ask(cluster, "app/gone"), ask(cluster, **period)]
        logs = [cluster.exec("config_log", path=path) for path in ("app/port", "app/gone")]
        assert not any(log.warnings for log in logs)
        return [(one["said"], jobs(one)) for one in answers], [log.output for log in logs]

    before = (port, gone, _), logs = told()
    assert re.search(rf"Before that, alice set it to 80 at \S+ \(job {first}\)", port[0])
    assert re.search(rf"admin deleted it at \S+ \(job {last}\)", gone[0])
    assert [len(log) for log in logs] == [2, 2]
    admin.login()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: admin.config_set(f"app/other/k{n % 50}", n), range(1500)))
    assert told() == before
    said = ask(cluster, since=period["until"])["said"]
    assert re.fullmatch(r"The history has 1500 changes since \S+", said.splitlines()[-1])


def deny(client, job, **params):
    with pytest.raises(tiebeam.Forbidden):
        client.exec(job, params)


def test_each_denied_job_has_its_own_row_and_repeats_are_counted(cluster):
    gina = user(cluster, "gina", "exausers")
    for _ in range(40):
        deny(gina, "config_set", path="app/x", value=1)
    deny(gina, "user_delete", username="admin")

    def look():
        answer = ask(cluster, "gina")
        return "user_delete" in str(rows_of(answer, "denied")) and answer

    answer = wait_for("the second denial", look)
    denied = [row["text"].split()[0] for row in rows_of(answer, "denied")]
    assert set(denied) == {"config_set", "user_delete"}
    assert " 0 refused" not in answer["said"]
    records = [one for one in cluster.client.history(user="gina") if one.get("audit") == "denied"]
    assert 2 <= len(records) < 20


def test_a_login_after_failures_is_not_held_back(cluster):
    create_user(cluster, "hugo", "exausers")
    witness = user(cluster, "witness", "exausers")
    cluster.connect("hugo").state()
    for _ in range(2):
        with pytest.raises(tiebeam.LoginFailed):
            cluster.connect("hugo", "not-the-password").state()
    cluster.connect("hugo").state()
    # A first denial is recorded at once, so what came before it must be there too.
    deny(witness, "user_delete", username="admin")
    wait_for("the later denial", lambda: rows_of(ask(cluster, "witness"), "denied"))
    answer = ask(cluster, "hugo")
    access = [row["what"] for row in answer["rows"] if row["kind"] == "access"]
    assert access[-2:] == ["login_failed", "login"]
    assert "2 failed logins" in answer["said"]


def test_a_hand_edit_is_named_with_its_paths_and_without_values(cluster):
    published = cluster.nodes[0].data / "config/cluster.yaml"
    cluster.client.config_set("app/edited", "by-a-job")
    wait_for("the published value", lambda: "by-a-job" in published.read_text())
    published.write_text(published.read_text().replace("by-a-job", "typed-secret"))
    # The next revision makes the node look at the file, which it else does every 20 s.
    cluster.client.config_set("app/unedited", 1)
    (row,) = wait_for("the edit", lambda: rows_of(ask(cluster, "n11"), "hand_edit"))
    assert row["text"].endswith("differs at app/edited")
    for about in (None, "n11", "app/edited"):
        answer = ask(cluster, about)
        assert "edited by hand" in answer["said"], about
        assert "typed-secret" not in str(answer)
    assert "by hand" not in ask(cluster, "app/unedited")["said"]


@pytest.fixture
def deferred(cluster):
    """A job for tomorrow, and its time."""
    time = now(days=1)
    job = cluster.client.start("config_set", {"path": "app/night", "value": 1}, not_before=time)
    yield job, datetime.fromisoformat(time)
    cluster.client.cancel(job)


def test_a_terminal_shows_the_time_of_a_deferred_job(cluster, deferred):
    job, time = deferred
    shown = Shell(cluster.cli_environment(), terminal=True)(f"show {job}", TZ="UTC")
    lines = [line for line in shown.splitlines() if f"{time:%Y-%m-%d}" in line]
    assert any(f"{time:%H:%M:%S}" in line for line in lines), shown


def test_a_job_that_was_deferred_says_so_afterwards(cluster):
    change = {"path": "app/dawn", "value": 1}
    job = cluster.client.start("config_set", change, not_before=now(seconds=10))
    cluster.result(job).check()
    mark = f"submitted at {cluster.client.info(job)['stages']['submitted']}"
    answer = ask_after(cluster, job, "app/dawn")
    assert f"deferred, {mark}" in text_of(answer, job)
    assert mark in answer["said"]
    assert mark in ask(cluster, job)["said"]


def test_a_job_that_went_well_has_the_rows_of_its_parts(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        cluster = site.cluster
        for name in ("lab-1", "lab-2"):
            site.machine(name).host.lose_power()
        job = cluster.exec("device_power", devices="lab-[1-2]", to="on").check().job_id
        answer = ask_after(cluster, job, job)
    assert len(rows_of(answer, "device_power")) == len(answer["rows"]) == 3


def test_counts_cover_the_rows_that_are_left_out(cluster):
    since = now()
    assert not cluster.exec("command_run", script("exit 1")).ok
    # More than the spare rows that the node keeps beyond the limit.
    made = [cluster.client.config_set("app/counted", n).job_id for n in range(70)]
    whole = ask_after(cluster, made[-1], since=since, until=(until := now()))
    cut = ask(cluster, since=since, until=until, limit=5)
    assert cut["said"] == whole["said"]
    assert "1 failed job, 70 changes" in cut["said"]
    assert jobs(cut) == made[-5:]
    assert cut["left_out"] == len(whole["rows"]) - 5
    assert "70 changes" in ask(cluster, "admin", since=since, limit=5)["said"]


def test_the_log_of_the_configuration_goes_on_before_a_revision(cluster):
    made = []
    for value in range(5):
        made.insert(0, cluster.client.config_set("app/paged", value).revision)
        cluster.client.config_set("app/between", value)

    def revisions(**params):
        return [line["revision"] for line in cluster.output("config_log", params)]

    assert revisions(path="app/paged", limit=2) == made[:2]
    assert revisions(path="app/paged", limit=2, before=made[1]) == made[2:4]
    assert revisions(path="app/paged", before=made[1], since=made[3]) == made[2:4]
    assert revisions(path="app/paged", before=made[-1]) == []
    assert (revisions(before=2), revisions(before=1)) == ([1], [])
    with pytest.raises(tiebeam.InvalidParameter, match="before"):
        revisions(before=0)


@pytest.fixture(scope="module")
def trio(make_module_cluster):
    return make_module_cluster(3, settings=COMMANDS)


@pytest.fixture
def follower(trio):
    """A node that the test may end."""
    master = trio.master()
    node = next(node for node in reversed(trio.nodes) if node is not master)
    yield node
    if not node.running:
        node.start()


def test_a_node_that_was_stopped_before_the_period_was_not_there(trio, follower):
    assert follower.stop() == 0
    wait_for("the stop", lambda: ALL_CLEAR not in ask(trio, follower.name)["said"])
    since = now()
    trio.client.config_set("app/meanwhile", 1)
    period = {"since": since, "until": now()}
    assert ALL_CLEAR not in ask(trio, follower.name, since=since)["said"]
    assert ALL_CLEAR not in ask(trio, follower.name, **period)["said"]
    follower.start()
    wait_for("the start", lambda: rows_of(ask(trio, follower.name, since=since), "started"))
    assert ALL_CLEAR not in ask(trio, follower.name, **period)["said"]
    assert ALL_CLEAR in ask(trio, trio.master().name, **period)["said"]


def test_a_job_names_the_dead_node_that_it_waits_for(trio, follower):
    job = trio.start("command_run", script("sleep 300", follower.id))
    wait_for("the command", follower.shims)
    assert f"waits for its command on {follower.name}." in ask(trio, job)["said"]
    follower.kill9()
    silent = f"on {follower.name}, which has been silent since "
    wait_for("the silence", lambda: silent in ask(trio, job)["said"])
    trio.client.cancel(job)
