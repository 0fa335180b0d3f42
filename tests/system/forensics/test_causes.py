"""`what_happened` names the cause, for everything with a name, to those who may know it."""

import contextlib
import json
import os
import re
import shutil
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import tiebeam
from playwright.sync_api import expect

from forensics.commands import offline, run, save_bundle, save_checkpoint, search, verify
from forensics.things import (
    FURTHER_KINDS,
    KINDS,
    MAIN_KINDS,
    further_recipes,
    main_recipes,
    make_things,
    name_of,
    upload_plugin,
)
from lab import buckets
from lab.answers import FIRST_LINES, ask, assert_names, missing, times_in, wait_for_answer
from lab.browser import Profile, launcher
from lab.cluster import PATIENCE, QUICK_ELECTIONS, lacking, program, wait_for
from lab.databases import postgres_programs, shared_folder
from lab.receiver import Receiver
from lab.records import wait_for_record
from lab.releases import daemon_of, last_release_and
from lab.shell import Shell
from lab.site import open_site
from lab.templates import HELD_TIMEOUT_S, Template, holding

ALL_CLEARS = "nothing happened|nothing was changed|had no outage|no job changed"
OBSERVED = r", as probed at |problem now: power: |remembers no action"
OBSERVED += r"|^The files of the template \S+ are "
CAUSE_HEADERS = ("tiebeam-trigger", "tiebeam-missed", "tiebeam-uses")
TICK = {"cron": "* * * * * *", "job": "config_set", "params": {"path": "app/tick", "value": 1}}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    postgres_programs()
    if os.geteuid():
        lacking("root, who runs templates, plug-ins and databases")
    folder = tmp_path_factory.mktemp("s")
    with shared_folder(in_memory=True) as public:
        (public / "disk").mkdir(mode=0o755)
        settings = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": "root,nobody"}
        settings |= {"exec.plugins": "*", "databases.disks": f"disk1={public}/disk"}
        settings |= {"files.folder": public / "files", "files.allow": folder / "n11/etc"}
        with open_site(folder, settings=settings) as site:
            (folder / "n11/etc").mkdir()
            yield site


@pytest.fixture(scope="module")
def cluster(site):
    site.cluster.client.login()
    return site.cluster


@pytest.fixture(scope="module")
def alice(cluster):
    return cluster.user("alice", "exaadm")


@pytest.fixture(scope="module")
def bob(cluster):
    return cluster.user("bob", "exaadm")


@pytest.fixture(scope="module")
def eve(cluster):
    return cluster.user("eve", "exausers")


def said(answer, lines=None):
    return "\n".join(answer["answers"][:lines])


def recorded(answer, lines=None):
    """The sentences that a bundle can have too, because they need no look at the present."""
    sentences = [one for one in answer["answers"] if not re.search(OBSERVED, one)]
    return "\n".join(sentences[:lines])


def told(cluster, about, lines=FIRST_LINES, **params):
    return said(ask(cluster.client, about, **params), lines)


def reply(client, about):
    """All that a caller gets, be it an answer or a refusal."""
    try:
        answer = ask(client, about)
    except tiebeam.JobFailed as error:
        return error.result.description
    return json.dumps([answer["answers"], answer["rows"], answer["left_out"]], ensure_ascii=False)


def headers(cluster, job):
    return cluster.client.info(job)["request"].get("headers", {})


def finished_jobs(cluster, **filters):
    """Their ids, the newest first."""
    records = cluster.client.history(**filters)
    return [record["job"] for record in records if "job" in record and record.get("index")]


def shown(cluster, job, user="admin"):
    return " ".join(Shell(cluster.cli_environment(user), terminal=True)(f"show {job}").split())


def now():
    return datetime.now(UTC)


@pytest.fixture(scope="module")
def rollout(cluster, alice, bob):
    """Bob's value breaks a rollout. Alice changes other values before and after it."""
    template = Template(cluster, "site")
    template.change(8080)
    template.install("listen {{ app.site + 1 }};", nodes=[11])
    with Receiver() as receiver:
        cluster.output("feed_set", name="hook", to=receiver.url, what={"outcomes": ["failed"]})
        alice.config_set("app/site2", 1)
        change = bob.config_set("app/site", "80a", reason="ticket 7")
        alice.config_set("app/site2", 2)
        failed = {"name": "template_apply", "outcome": "failed"}
        job = wait_for("the rollout", lambda: finished_jobs(cluster, **failed))[-1]
        message = receiver.about(job)
        cluster.output("feed_remove", name="hook")
    cause = ("bob", change.job_id, "ticket 7")
    return SimpleNamespace(job=job, change=change, cause=cause, message=message)


def test_a_failed_rollout_names_the_change_that_started_it(cluster, rollout):
    assert_names(told(cluster, rollout.job), "app/site", *rollout.cause)
    assert missing(whole := told(cluster, rollout.job, None), f"alice|{ALL_CLEARS}"), whole


@pytest.mark.parametrize("about", ["app/site", "template:site", "site", "{change}"])
def test_what_led_to_a_failed_rollout_names_it(cluster, rollout, about):
    text = told(cluster, about.format(change=rollout.change.job_id))
    assert_names(text, rollout.job, "failed", *rollout.cause)


def test_a_repeated_failure_names_its_first_cause_and_no_heading(cluster, alice, bob):
    template = Template(cluster, "proxy")
    template.install(check=["/bin/sh", "-c", "! grep -rq bad {staged}"], nodes=[11])
    change = bob.config_set("app/proxy", "bad")
    assert not template.wait(change).ok
    wait_for_answer(cluster.client, "template:proxy", "bob")
    later = template.wait(alice.config_set("app/proxy", "bad too"))
    assert not later.ok
    answer = wait_for_answer(cluster.client, "template:proxy", "alice", "failed so")
    assert_names(said(answer, 3), "bob", change.job_id)
    assert missing(said(answer), "it printed"), answer
    cluster.output("template_remove", name="proxy")


def test_a_rollout_names_the_change_that_came_while_it_waited(cluster, alice, bob, eve):
    """Two templates with one reload command take turns."""
    gate, names = cluster.folder / "n11/etc/gate", ("left", "right")
    commands = {
        "check": ["/bin/sh", "-c", "! grep -rq bad {staged}"],
        "reload": ["/bin/sh", "-c", f"while [ -e {gate} ]; do sleep 0.1; done"],
    }
    for name in names:
        Template(cluster, name).install(nodes=[11], timeout_s=HELD_TIMEOUT_S, **commands)

    def waiting_rollout():
        jobs = (cluster.client.info(it["job"]) for it in cluster.output("lock_list"))
        return next((it for it in jobs if "scheduled" not in it["stages"]), None)

    with holding(gate):
        trigger = alice.exec("config_merge", {"path": "app", "value": dict.fromkeys(names, "two")})
        rollout = wait_for("a rollout that waits", waiting_rollout)
        job, name = rollout["job"], rollout["parameters"]["name"]
        change = bob.config_set(f"app/{name}", "bad")
    assert not cluster.result(job).ok
    wait_for_record(cluster, job)
    texts = [told(cluster, about) for about in (job, f"template:{name}")]
    assert "bob" not in reply(eve, job)
    for name in names:
        cluster.output("template_remove", name=name)
    assert headers(cluster, job)["tiebeam-trigger"] == f"job {trigger.job_id}"
    for text in texts:
        assert_names(text, "while it waited: bob", change.job_id)


def test_a_feed_names_the_change_that_has_broken_it(cluster, alice, bob):
    with Receiver() as receiver, Receiver() as gone:
        cluster.output("feed_set", name="chat", to=receiver.url, what={"names": ["config_merge"]})
        cause = bob.exec("feed_set", {"name": "chat", "to": gone.url}).job_id
    later = alice.exec("feed_set", {"name": "chat", "what": {"names": ["config_set"]}}).job_id
    wait_for_record(cluster, alice.config_set("app/news", 1).job_id)
    answer = wait_for_answer(cluster.client, "chat", "problem now", later)
    cluster.output("feed_remove", name="chat")
    assert_names(said(answer, 2), "bob", cause)


def test_a_value_that_no_template_reads_names_no_rollout(cluster, rollout):
    assert missing(text := told(cluster, "app/site2", None), rollout.job), text


def test_the_record_of_a_rollout_has_its_trigger_and_what_it_uses(cluster, rollout):
    found, change = headers(cluster, rollout.job), rollout.change
    assert found["tiebeam-trigger"] == f"job {change.job_id}"
    assert json.loads(found["tiebeam-uses"])["app/site"] == f"revision {change.revision}"


def test_a_terminal_shows_the_cause(cluster, rollout):
    assert_names(shown(cluster, rollout.job), *rollout.cause)


def test_a_notification_has_the_cause(rollout):
    assert_names(json.dumps(rollout.message["data"]["cause"]), *rollout.cause)
    assert "80a" not in json.dumps(rollout.message["data"]["cause"])


@pytest.mark.long
def test_the_console_shows_the_cause(cluster, rollout):
    with (
        launcher() as launch,
        contextlib.closing(launch()) as browser,
        contextlib.closing(Profile(browser)) as profile,
    ):
        page = profile.open(cluster.master(), f"jobs/{rollout.job}")
        for fact in rollout.cause:
            expect(page.locator("main")).to_contain_text(fact)


def test_a_client_cannot_claim_a_cause(cluster, rollout):
    claims = dict(
        zip(CAUSE_HEADERS, (f"job {rollout.change.job_id}", "7", "app/site"), strict=True)
    )
    params = ["config_set", {"params": {"path": "app/claimed", "value": 1}}]
    call = {"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": params}
    with buckets.session(cluster) as http:
        answer = http.post(cluster.master().url, json=call, headers=claims, auth=buckets.ADMIN)
    job = wait_for_record(cluster, answer.json()["result"]["result_jobid"])
    assert not claims.items() & headers(cluster, job).items()
    assert missing(text := told(cluster, job, None), "bob|missed"), text


@pytest.fixture(scope="module")
def leak(cluster, bob):
    """One of two tokens is used, denied a path, revoked, and tried again. Returns their jobs."""
    cluster.user("deploy", "exausers")
    cluster.output("permit_issue", to="deploy", may=["config_set"], paths="app/limit")
    jobs, url = {}, cluster.master().url
    for value, name in enumerate(("builder", "laptop")):
        token = cluster.output("token_create", username="deploy", name=name)["token"]
        with tiebeam.Client(url, ca=cluster.ca_file, token=token, timeout=PATIENCE) as holder:
            jobs[name] = holder.config_set("app/limit", value).job_id
            if name == "builder":
                continue
            with pytest.raises(tiebeam.Forbidden):
                holder.config_set("app/payroll", 1)
            key = {"username": "deploy", "name": name}
            jobs["revocation"] = bob.exec("token_revoke", key, reason="has leaked").job_id
            with pytest.raises(tiebeam.LoginFailed):
                holder.config_set("app/limit", 9)
    wait_for("the last try", lambda: access_records(cluster, "login_failed"))
    return SimpleNamespace(**jobs)


def access_records(cluster, what, **filters):
    return [one for one in cluster.client.history(**filters) if one.get("audit") == what]


def test_a_job_names_its_token(cluster, leak):
    assert_names(shown(cluster, leak.laptop), "laptop")
    for about in (leak.laptop, "app/limit"):
        assert_names(told(cluster, about), "deploy", "laptop")
    rows = {row.get("job"): str(row) for row in ask(cluster.client, "deploy")["rows"]}
    assert "laptop" in rows[leak.laptop] and "builder" in rows[leak.builder]


def test_a_search_finds_the_records_of_a_token(cluster, leak):
    found = {one.get("job") or one.get("audit") for one in search(cluster, "--text", "laptop")}
    assert {leak.laptop, "denied", "login_failed"} <= found
    assert leak.builder not in found


def test_access_records_name_the_token_and_the_denied_path(cluster, leak):
    def tokens(what):
        return {one.get("token") for one in access_records(cluster, what, user="deploy")}

    assert tokens("login") == {"builder", "laptop"}
    assert tokens("denied") == tokens("login_failed") == {"laptop"}
    assert access_records(cluster, "denied", user="deploy")[0]["path"] == "app/payroll"


def test_the_answer_about_a_token_has_its_use_and_no_other(cluster, leak):
    answer = ask(cluster.client, "token:deploy/laptop")
    assert_names(said(answer, 1), "bob", leak.revocation, "has leaked")
    assert_names(json.dumps(answer["rows"]), leak.laptop, "app/payroll", "login_failed")
    assert missing(json.dumps(answer), f"{leak.builder}|builder"), answer
    other = reply(cluster.client, "token:deploy/builder")
    assert missing(other, f"{leak.laptop}|denied|login_failed|has leaked"), other


def test_the_use_of_a_revoked_token_counts_for_its_user(cluster, leak):
    assert_names(told(cluster, "deploy", None), "1 failed login")


def test_the_answer_about_a_user_begins_with_a_lost_right(cluster, alice):
    dave, robot = cluster.user("dave", "exaadm"), cluster.user("robot", "exausers")
    dave.exec("permit_issue", {"to": "robot", "may": ["config_set"], "paths": "app/release"})
    change = alice.exec("permit_revoke", {"by": "dave"}).job_id
    with pytest.raises(tiebeam.Forbidden):
        robot.config_set("app/release", 1)
    wait_for("the denial", lambda: "1 refused" in told(cluster, "robot", None))
    assert_names(told(cluster, "robot", 3), "denied", "permit", "alice", change)


def test_the_end_of_a_permit_is_not_blamed_on_its_issuer(cluster, alice):
    issuer, _ = cluster.user("issuer", "exaadm"), cluster.user("retired", "exausers")
    issued = issuer.exec("permit_issue", {"to": "retired", "may": ["config_get"], "paths": "app/a"})
    harmless, cause = (
        wait_for_record(cluster, alice.exec("user_delete", {"username": name}).job_id)
        for name in ("issuer", "retired")
    )
    text = told(cluster, f"permit:{issued.output['permit']}", None)
    assert not missing(text, cause) and missing(text, harmless), text


def test_a_failed_run_names_what_changed_before_its_schedule(cluster, alice):
    carol = cluster.user("carol", "exaadm")
    carol.exec("schedule_add", TICK | {"name": "health"})
    change = alice.exec("user_modify", {"username": "carol", "login_enabled": False}).job_id
    answer = wait_for_answer(cluster.client, "health", "declined", change)
    alice.exec("schedule_remove", {"name": "health"})
    before, _, _ = said(answer).partition("added the schedule")
    assert_names(before, "alice", change)


@pytest.mark.long
def test_the_answer_about_a_dead_node_begins_with_its_silence(make_cluster):
    cluster = make_cluster(3)
    node = next(node for node in cluster.nodes if node is not cluster.master())
    change = cluster.exec("node_label", nid=node.id, set={"rack": "b"}).check().job_id
    wait_for_record(cluster, change)
    node.kill9()
    answer = wait_for_answer(cluster.client, node.name, "does not answer|silent")
    assert_names(said(answer, 1), "does not answer|silent")


@pytest.fixture(scope="module")
def gap(cluster, alice):
    """The node is off while three due times of a schedule pass. Returns the runs around them."""
    owner, node = cluster.user("rita", "exaadm"), cluster.nodes[0]
    owner.exec("schedule_add", TICK | {"name": "report"}, reason="for sales")
    alice.exec("schedule_add", TICK | {"name": "digest"})

    def runs():
        return finished_jobs(cluster, user="rita", name="config_set")

    wait_for("a run", runs)
    assert node.stop() == 0
    stopped = now()
    wait_for("the due times", lambda: now() > stopped + timedelta(seconds=3))
    node.start()
    count = len(runs())
    wait_for("later runs", lambda: len(runs()) > count + 1)
    alice.exec("schedule_pause", {"name": "report"})
    change = alice.exec("schedule_add", TICK | {"name": "digest", "cron": "0 3 29 2 *"}).job_id
    wait_for_record(cluster, change)
    return SimpleNamespace(runs=runs()[::-1], stopped=stopped, change=change)


def due_time(found):
    return datetime.fromisoformat(found["tiebeam-trigger"].removeprefix("due "))


def test_each_run_records_its_due_time_and_those_that_were_missed(cluster, gap):
    # The history is in the order of the ends. A run that meets its predecessor is declined first.
    found = sorted((headers(cluster, job) for job in gap.runs), key=due_time)
    due = [due_time(one) for one in found]
    after = next(at for at, time in enumerate(due) if time > gap.stopped)
    missed = int(found[after]["tiebeam-missed"].split()[0])
    assert missed == (due[after] - due[after - 1]).total_seconds() - 1 >= 2


def test_a_schedule_names_its_missed_runs_and_their_cause(cluster, gap):
    for about in ("schedule:report", "report"):
        assert_names(told(cluster, about), "missed", "no master|stopped")


def test_a_later_change_hides_no_missed_runs(cluster, gap):
    before, change, _ = told(cluster, "digest", None).partition(f"(job {gap.change})")
    assert change
    assert_names(before, "missed", "alice changed `cron`")


def test_a_run_names_its_schedule(cluster, gap):
    assert_names(told(cluster, gap.runs[0]), "schedule", "report", "rita")


@pytest.fixture(scope="module")
def things(site, cluster, alice, bob):
    cluster.user("holder", "exausers")
    buckets.add_bucket(cluster, "models")
    return make_things(site, alice, bob, MAIN_KINDS, main_recipes)


@pytest.fixture(scope="module")
def further_things(site, things, alice, bob):
    """Adds the further kinds to `things`."""
    things.update(make_things(site, alice, bob, FURTHER_KINDS, further_recipes))


def cases_of(kinds):
    """The core has the further kinds in a table, without the daemon's indexes."""
    return [it if it in MAIN_KINDS else pytest.param(it, marks=pytest.mark.long) for it in kinds]


@pytest.fixture(params=cases_of(KINDS))
def kind(request):
    if request.param in FURTHER_KINDS:
        request.getfixturevalue("further_things")
    return request.param


@pytest.mark.parametrize("word", ["kept", "gone"])
def test_the_first_sentence_says_who_made_or_deleted_a_thing_and_why(cluster, things, word, kind):
    thing = things[word, kind]
    # A template's rollout comes before the change that started it, and a volume's database before
    # the volume's creation.
    lines = {("kept", "template"): 2, ("kept", "volume"): FIRST_LINES}.get((word, kind), 1)
    first = recorded(ask(cluster.client, f"{kind}:{thing.name}"), lines)
    assert_names(first, *thing.facts)
    assert times_in(first), first
    is_gone = not missing(first, "deleted|removed|revoked|default")
    assert is_gone == (word == "gone"), first


@pytest.mark.parametrize("word", ["kept", "gone"])
def test_a_bare_name_is_enough(cluster, things, word, kind):
    thing = things[word, kind]
    # The name of a schema is a path, and keeps that meaning.
    facts = [f"schema:{thing.name}|{thing.facts[1]}"] if kind == "schema" else thing.facts
    assert_names(told(cluster, thing.name), *facts)


def test_a_job_is_a_subject(cluster, things):
    _, job, _ = facts = things["kept", "group"].facts
    for about in (job, f"job:{job}"):
        assert_names(told(cluster, about, 1), *facts)


def test_the_state_is_named_if_it_is_older_than_the_period(cluster, things, kind):
    thing = things["gone", kind]
    assert_names(told(cluster, f"{kind}:{thing.name}", 1, since=now().isoformat()), *thing.facts)


@pytest.mark.parametrize("kind", cases_of(it for it in KINDS if it != "node"), indirect=True)
def test_a_name_that_never_existed_gets_no_all_clear(cluster, things, kind):
    answer = ask(cluster.client, f"{kind}:{name_of(kind, 'never')}")
    assert "No record" in said(answer, 1)
    assert missing(said(answer), ALL_CLEARS), answer
    # The rows of a file include the jobs of its bucket.
    assert [row["what"] for row in answer["rows"]] == ["bucket_add"] * (kind == "file")


@pytest.mark.parametrize("about", ["never-made", "node:never-made", "job:11.99999", "sort:x"])
def test_an_unknown_name_is_refused_as_before(cluster, about):
    with pytest.raises(tiebeam.Failed):
        ask(cluster.client, about)


def test_a_bare_name_keeps_its_meaning_and_namesakes_are_mentioned(cluster, alice, eve):
    account = {"username": "twin", "userid": 6000, "group": "exausers"}
    made = alice.exec("user_create", account).job_id
    alice.exec("group_create", {"groupname": "twin", "groupid": 6000})
    credential = {"name": "twin", "user": "ops", "secret": "of-the-twin"}
    wait_for_record(cluster, alice.exec("credential_set", credential).job_id)
    assert_names(told(cluster, "twin", 1), "user:twin", "group:twin", "credential:twin")
    assert_names(told(cluster, "twin", 2), made)
    assert reply(eve, "twin") == reply(eve, "loner").replace("loner", "twin")


def test_a_failed_job_names_the_new_version_of_its_plugin(cluster, things, alice, bob):
    alice.exec("plugin_add", {"file": upload_plugin(cluster, "sync", "1", "true")})
    cluster.output("sync_run")
    broken = {"file": upload_plugin(cluster, "sync", "2", "exit 1")}
    cause = ("bob", bob.exec("plugin_add", broken, reason="is faster").job_id, "is faster")
    job = wait_for_record(cluster, cluster.exec("sync_run").job_id)
    for about in (job, "sync"):
        assert_names(told(cluster, about), "failed", *cause)
    later = alice.exec("plugin_add", {"file": upload_plugin(cluster, "sync", "3", "exit 1")}).job_id
    again = wait_for_record(cluster, cluster.exec("sync_run").job_id)
    for about in (again, "sync_run"):
        assert_names(text := told(cluster, about, 3), again, job, *cause)
        assert missing(text, later), text


def test_a_replaced_file_names_both_uploads_and_their_sizes(cluster, things, alice, bob):
    path = "models/v1/m.bin"
    first = alice.exec("file_put", {"path": path, "content": "weights"}).job_id
    cause = bob.exec("file_put", {"path": path, "content": ""}).job_id
    wait_for_record(cluster, alice.exec("file_put", {"path": f"{path}.txt", "content": "x"}).job_id)
    last, before, *_ = ask(cluster.client, path)["answers"]
    assert_names(last, "bob", cause, "0 bytes")
    assert_names(before, "Before that", "alice", first, "7 bytes")


def test_a_stranger_cannot_tell_a_thing_from_none(things, eve, kind):
    def without_name(prefix, name):
        return reply(eve, prefix + name).replace(name, "NAME")

    for thing in (things["kept", kind], things["gone", kind]):
        for prefix in (f"{kind}:", ""):
            text = without_name(prefix, thing.name)
            assert missing(text, "|".join(thing.facts)), text
            # Every user may list the present nodes and databases.
            if kind not in ("node", "database") or thing is things["gone", kind]:
                assert text == without_name(prefix, name_of(kind, "never"))


def test_a_stranger_learns_nothing_of_incidents(eve, rollout, leak, gap):
    foreign = "bob|rita|ticket 7|80a|has leaked|payroll|missed|template_apply"
    for about in (None, rollout.job, "app/site", "site", "report", "deploy", "deploy/laptop"):
        assert missing(text := reply(eve, about), foreign), text


def test_a_chain_ends_at_the_first_foreign_job(cluster, bob):
    """Paul may set a value. The permit, the template, its rollout and the schema are not his."""
    paul, template = cluster.user("paul", "exausers"), Template(cluster, "quota")
    permit = {"to": "paul", "may": ["config_set"], "paths": "app/quota"}
    foreign = [bob.exec("permit_issue", permit, reason="confidential").job_id]
    template.change(1)
    template.install("{{ app.quota + 1 }}", name="confidential", nodes=[11])
    change = paul.config_set("app/quota", "many")
    assert not template.wait(change).ok
    wait_for_answer(cluster.client, change.job_id, "failed")
    foreign += finished_jobs(cluster, name="template_apply")
    foreign.append(bob.config_set("app/quota", 2, reason="confidential").job_id)
    schema = {"path": "app/quota", "schema": {"type": "integer"}}
    foreign.append(bob.exec("config_schema_set", schema, reason="confidential").job_id)
    declined = paul.exec("config_set", {"path": "app/quota", "value": "many"}, check=False)
    own = [change.job_id, wait_for_record(cluster, declined.job_id)]
    seen = [reply(paul, about) for about in (None, "paul", "app/quota", *own)]
    seen += [shown(cluster, job, "paul") + json.dumps(paul.info(job)) for job in own]
    for text in seen:
        assert missing(text, "|".join(["confidential", *foreign])), text


def new_bundle(cluster, name):
    path, known = cluster.folder / f"{name}.jsonl", cluster.folder / f"{name}-known.json"
    save_checkpoint(cluster, known)
    save_bundle(cluster, path)
    return SimpleNamespace(path=path, known=known)


@pytest.fixture(scope="module")
def bundle(cluster, things, rollout, leak, gap):
    return new_bundle(cluster, "case")


@pytest.fixture(scope="module")
def full_bundle(cluster, further_things, rollout, leak, gap):
    return new_bundle(cluster, "full")


def told_by(path, about, lines=FIRST_LINES):
    ended = offline(path, "what-happened", about, "--from", path, "-j")
    return said(json.loads(ended.stdout), lines).replace("the bundle's period", "the last hour")


@pytest.mark.long
def test_a_bundle_knows_each_kind(cluster, things, full_bundle, kind):
    for about in (f"{kind}:{things['kept', kind].name}", things["gone", kind].name):
        assert told_by(full_bundle.path, about, 1) == recorded(ask(cluster.client, about), 1)


def test_a_bundle_names_the_same_causes(cluster, bundle, rollout, leak):
    for about in (rollout.job, "app/site", leak.laptop, "token:deploy/laptop", "schedule:report"):
        assert told_by(bundle.path, about, None) == told(cluster, about, None)
    assert_names(shown(cluster, f"{rollout.job} --from {bundle.path}"), *rollout.cause)


@pytest.mark.long
@pytest.mark.released
@pytest.mark.parametrize(
    "release",
    last_release_and(
        "TIEBEAM_C3DD9765",
        "TIEBEAM_F9A292D6",
        "TIEBEAM_6808C253",
        "TIEBEAM_9CF14916",
        "TIEBEAM_DD872D7",
    ),
)
def test_the_released_verify_accepts_a_bundle_with_causes(full_bundle, release):
    bundle, older = full_bundle, daemon_of(release).with_name("tiebeam")
    members = [*CAUSE_HEADERS, '"token":"laptop"', '"path":"app/payroll"']
    assert not missing(bundle.path.read_text(), *members)
    report = json.loads(run([older, "verify", bundle.path, "--known", bundle.known, "-j"]).stdout)
    assert report["verified"]
    assert report.items() <= json.loads(verify(bundle.path, bundle.known, "-j").stdout).items()


@pytest.mark.long
def test_each_answer_that_spans_a_restore_names_it_and_the_lost_time(make_cluster, tmp_path):
    cluster = make_cluster()
    node, archive = cluster.nodes[0], tmp_path / "backup.tar"
    passphrase = ["--passphrase-file", cluster.password_file]
    cluster.output("group_create", groupname="ops", groupid=6000)
    wait_for_record(cluster, cluster.client.config_set("app/ssh", 22).job_id)
    run([program("tiebeamd"), "backup", "--data", node.data, "--to", archive, *passphrase])
    lost = now()
    cluster.client.config_set("app/ssh", 2200)
    cluster.client.config_set("app/later", 1)
    assert node.stop() == 0
    shutil.rmtree(node.data)
    node.create("restore", "--from", archive, *passphrase)
    node.start()
    wait_for_record(cluster, cluster.client.config_set("app/afterwards", 1).job_id)
    for about in (None, "app/ssh", "app/later", "admin", "n11", "ops"):
        assert_names(text := told(cluster, about), "restored")
        times = times_in("".join(line for line in text.splitlines() if "restored" in line))
        assert min(times) < lost < max(times), text
    assert "restored" not in told(cluster, None, None, since=now().isoformat())
    save_bundle(cluster, tmp_path / "case.jsonl")
    assert told_by(tmp_path / "case.jsonl", "app/ssh") == told(cluster, "app/ssh")


@pytest.mark.long
def test_a_time_without_a_master_is_named_as_the_cause_of_missed_runs(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    cluster.output("schedule_add", TICK, name="report")
    wait_for("a run", lambda: finished_jobs(cluster, name="config_set"))
    master = cluster.master()
    others = [node for node in cluster.nodes if node is not master]
    for node in others:
        node.kill9()
    master.wait_no_master()
    since = now()
    wait_for("the due times", lambda: now() > since + timedelta(seconds=10))
    for node in others:
        node.start()
    wait_for_answer(cluster.client, "report", "missed", "no master")
    wait_for_answer(cluster.client, None, "no master", *(node.name for node in others))
