"""Every entrance refuses a likely secret before it is recorded, until its path has an answer."""

import base64
import contextlib
import http.client
import json
import os
import ssl
import xmlrpc.client

import pytest
import tiebeam

from as_code.pipeline import RARELY, token_environment
from lab.approvals import Rule, asked_in, call_as_root, grant, in_hours, request
from lab.buckets import session
from lab.cluster import PATIENCE, own_address, wait_for
from lab.folders import contents_of
from lab.neighbour import certificate
from lab.plugins import install, open_cluster
from lab.records import wait_for_record
from lab.shell import Shell
from lab.watchers import Service
from values.vault import Vault, new_password, new_path, revealed, revision

REFUSAL = "looks like a secret"
MARK = "config_schema_set/secrets"
# In the tables, PATH stands for the test's own path, and WORD for its password.
VALUES = {"host": "db2", "password": "WORD"}
SET = {"path": "PATH/password", "value": "WORD"}
MAP = {"path": "PATH", "value": VALUES}
CHANGE = {"set": {"PATH/host": "db2", "PATH/password": "WORD"}}
DEFINITION = {"definition": {"values": {"PATH": VALUES}}}
WRITES = {"config_set": MAP, "config_merge": MAP, "config_change": CHANGE}


def scheduled(job, params):
    return {"cron": RARELY, "job": job, "params": params}


JOBS = {job: (job, params) for job, params in WRITES.items()} | {
    "set_in_conflict": ("config_set", SET | {"expect_revision": 1}),
    "change_in_conflict": ("config_change", CHANGE | {"expect": {"PATH": 1}}),
    "in_a_list": ("config_set", {"path": "PATH/password", "value": [{"token": "WORD"}]}),
    "beside_an_answer": ("config_set", MAP | {"plain": ["PATH/host"]}),
    "cluster_apply": ("cluster_apply", DEFINITION),
    "cluster_diff": ("cluster_diff", DEFINITION),
    "scheduled_set": ("schedule_add", {"name": "s"} | scheduled("config_set", SET)),
    "scheduled_change": ("schedule_add", {"name": "s"} | scheduled("config_change", CHANGE)),
    "scheduled_apply": ("schedule_add", {"name": "s"} | scheduled("cluster_apply", DEFINITION)),
    "defined_schedule": (
        "cluster_apply",
        {"definition": {"schedules": {"s": scheduled("config_set", SET)}}},
    ),
    "compared_schedule": (
        "cluster_diff",
        {"definition": {"schedules": {"s": scheduled("config_set", SET)}}},
    ),
}
OPTIONS = {
    "dry_run": {"dry_run": True},
    "preview": {"dry_run": True, "volatile": True},
    "deferred": {"not_before": in_hours(1)},
    "unconfirmed": {"confirm_within_s": 600},
}
CALL = request("job_exec", "config_set", {"params": SET})
BODIES = {
    "json_rpc": ("/", CALL),
    "batch": ("/rpc", [CALL]),
    "multicall": (
        "/",
        request("system.multicall", [{"methodName": "job_exec", "params": CALL["params"]}]),
    ),
    "xml_rpc": ("/RPC2", xmlrpc.client.dumps(CALL["params"], "job_exec")),
    "rest": ("/rest", {"method": "job_start", "job": "config_set", "params": {"params": SET}}),
    "rest_by_name": ("/jrpc", CALL | {"method": "config_set", "params": {"params": SET}}),
}
IMPORT = "config import values.json --path PATH"
COMMANDS = [
    "config set PATH/password WORD",
    "config set PATH/password WORD --dry-run",
    "config set PATH/password '{< word}'",
    "config_set PATH/password --value WORD",
    "start config_set PATH/password --value WORD",
    "plan config set PATH/password WORD",
    IMPORT,
    f"{IMPORT} --yes",
    f"{IMPORT} --yes --dry-run",
    "config edit PATH --yes",
    "cluster diff prod.yaml",
    "cluster apply prod.yaml --yes",
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c")) as cluster:
        cluster.bearer = {"Authorization": f"Bearer {cluster.client.login().token}"}
        cluster.shell = Shell(token_environment(cluster))
        cluster.forbidden = {}
        yield cluster
        assert_no_leak(cluster)


class Case:
    """A path with `host: db1`, and a password that the cluster has never seen."""

    def __init__(self, cluster, folder, path):
        self.cluster, self.folder, self.path = cluster, folder, path
        self.key, self.word = f"{path}/password", new_password()
        self.before = cluster.client.config_set(path, {"host": "db1"}).revision
        (folder / "word").write_text(self.word)
        self.write("values.json", VALUES)
        self.write("prod.yaml", DEFINITION["definition"])

    def fill(self, template):
        text = json.dumps(template).replace("PATH", self.path).replace("WORD", self.word)
        return json.loads(text)

    def write(self, name, template):
        (self.folder / name).write_text(json.dumps(self.fill(template)))

    def run(self, line, **options):
        """The editor puts `values.json` in place of its text."""
        editor = {"EDITOR": "/bin/cp values.json", "TMPDIR": str(self.folder)}
        with contextlib.chdir(self.folder):
            return self.cluster.shell(self.fill(line), **options, **editor)

    def stored(self):
        return self.cluster.client.config_get(self.path)

    def assert_refused(self, said):
        forbid(self.cluster, self.word)
        assert REFUSAL in said and self.key in said and self.word not in said
        assert "--secret" in said and "--plain" in said or "`secret: false`" in said
        assert self.stored() == {"host": "db1"}

    def assert_encrypted(self):
        assert revealed(self.cluster, self.key) == self.word
        forbid(self.cluster, self.word)


@pytest.fixture
def case(cluster, tmp_path):
    return Case(cluster, tmp_path, new_path())


def forbid(cluster, word):
    """The word must never be in the history or in a node's files.

    A search is costly, and logs and history only grow. So one search after the last test serves
    for all words. A test whose word could be in a short-lived file calls `assert_no_leak` itself.
    """
    cluster.forbidden[word] = os.environ["PYTEST_CURRENT_TEST"]


def assert_no_leak(cluster):
    """Waits until all nodes have a later record. Only an export reads the compressed history."""
    witness = new_password()
    job = wait_for_record(cluster, cluster.client.config_set("app/witness", witness).job_id)
    folders = [node.data / "jobs" for node in cluster.nodes]
    wait_for("its job files", lambda: all(any(it.rglob(f"{job}.yaml")) for it in folders))
    places = {"the export": cluster.shell("history export").encode()}
    assert witness.encode() in places["the export"]
    for node in cluster.nodes:
        # Most of a preallocated log is zeros.
        places |= {file: content.rstrip(b"\0") for file, content in contents_of(node)}
    leaks = [
        f"{place} has the word of {test}"
        for word, test in cluster.forbidden.items()
        for place, content in places.items()
        if word.encode() in content
    ]
    assert not leaks, "\n".join(leaks)


def refusal(call, *arguments, **options):
    with pytest.raises(tiebeam.InvalidParameter) as caught:
        call(*arguments, **options)
    return caught.value


def told(error):
    return f"{error} {error.hint}"


@pytest.mark.parametrize("name", JOBS)
def test_a_job_refuses_it(cluster, case, name):
    job, params = JOBS[name]
    for call in (cluster.client.exec, cluster.client.start):
        error = refusal(call, job, case.fill(params))
        assert error.paths == [case.key]
    case.assert_refused(told(error))


@pytest.mark.parametrize("name", OPTIONS)
def test_no_option_of_a_call_lets_it_pass(cluster, case, name):
    options = OPTIONS[name]
    for job, params in WRITES.items():
        error = refusal(cluster.client.exec, job, case.fill(params), **options)
    case.assert_refused(told(error))


@pytest.mark.parametrize("name", BODIES)
def test_a_protocol_refuses_it(cluster, case, name):
    route, body = case.fill(BODIES[name])
    content = body if isinstance(body, str) else json.dumps(body)
    with session(cluster) as web:
        answer = web.post(cluster.master().url + route, content=content, headers=cluster.bearer)
    case.assert_refused(answer.text)


def test_the_route_for_values_takes_no_write(cluster, case):
    url = f"{cluster.master().url}/api/v1/values/{case.key}"
    with session(cluster) as web:
        for method in ("PUT", "POST", "PATCH"):
            answer = web.request(method, url, json=case.word, headers=cluster.bearer)
            assert answer.status_code in (404, 405) and case.word not in answer.text
    forbid(cluster, case.word)


def test_a_websocket_refuses_it(cluster, case):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    line = http.client.HTTPSConnection(cluster.master().address, context=tls, timeout=PATIENCE)
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    upgrade["Sec-WebSocket-Key"] = base64.b64encode(bytes(16)).decode()
    text = json.dumps(case.fill(CALL)).encode()
    with contextlib.closing(line):
        line.request("GET", "/ws", headers=upgrade | cluster.bearer)
        answer = line.getresponse()
        # A text frame with a length of two bytes, and a mask of zeros.
        line.sock.sendall(b"\x81\xfe" + len(text).to_bytes(2) + bytes(4) + text)
        assert answer.fp.read(2) == b"\x81\x7e"
        said = answer.fp.read(int.from_bytes(answer.fp.read(2))).decode()
    case.assert_refused(said)


def test_roots_socket_refuses_it(cluster, case):
    answer = call_as_root(cluster.master(), "job_exec", *case.fill(CALL["params"]))
    case.assert_refused(str(answer["error"]))


@pytest.mark.parametrize("line", COMMANDS)
def test_a_command_refuses_it(case, line):
    case.assert_refused(case.run(line, status=2))


def test_pythons_methods_refuse_it(cluster, case):
    admin, values = cluster.client, case.fill(VALUES)
    for error in [
        refusal(admin.config_set, case.key, case.word),
        refusal(admin.config_merge, case.path, values),
        refusal(admin.config_change, set={case.path: values}),
        refusal(admin.config_update, case.path, lambda old: old | values),
    ]:
        assert error.paths == [case.key] and case.word not in repr(error)
    case.assert_refused(told(error))


def test_a_request_for_an_approval_needs_the_answer_and_then_one_approval(cluster, case):
    rule = Rule(cluster).turn_on()
    try:
        for line in ("plan config set PATH/password WORD", f"{IMPORT} --yes"):
            case.assert_refused(case.run(line, status=2))
        line = "config set PATH/password WORD --secret"
        grant(rule.lea, asked_in(case.run(line, status=3)))
        case.run(line)
    finally:
        rule.turn_off()
    case.assert_encrypted()


def test_a_plug_ins_merge_fails_until_its_path_is_marked(cluster, tmp_path):
    case = Case(cluster, tmp_path, "app/mint")
    # The archive is among the nodes' files, so it has the password in two parts.
    merge = """printf '{"merge": {"password": "%s%s"}}' """ + f"{case.word[:9]} {case.word[9:]}"
    install(cluster, "mint", go={"script": f"{merge} >$TIEBEAM_RESULT", "kind": "modify"})
    ended = cluster.exec("mint_go")
    assert ended.name == "FAILED"
    case.assert_refused(ended.description)
    assert_no_leak(cluster)
    cluster.output("config_schema_set", path=case.path, secrets=[case.key])
    cluster.output("mint_go")
    case.assert_encrypted()
    assert_no_leak(cluster)


def test_a_denied_call_is_audited_without_its_value(cluster, case):
    team = Service(cluster, may=["config_set"])
    with team.client() as client, pytest.raises(tiebeam.Forbidden):
        client.config_set(case.key, case.word)
    wait_for("the denial", lambda: case.key in str(list(cluster.client.history(user=team.name))))
    forbid(cluster, case.word)
    assert_no_leak(cluster)


BMC = {"bmc": {"kind": "redfish", "address": "HOST", "authority": "PEM"}}
FEED = {"to": "https://HOST/", "authority": "PEM"}
# operating/test_authority.py has the jobs that take `authority` for a server of their own.
AUTHORITIES = {
    "profile": ("device_define", {"what": "profile", "name": "r750", "as": BMC}),
    "inventory": ("device_import", {"format": "yaml", "text": json.dumps({"n1": BMC})}),
    "definition": ("cluster_apply", {"definition": {"profiles": {"r750": BMC}}}),
    "diff": ("cluster_diff", {"definition": {"profiles": {"r750": BMC}}}),
    "schedule": ("schedule_add", {"name": "s"} | scheduled("feed_set", FEED | {"name": "ops"})),
}


@pytest.mark.parametrize("name", AUTHORITIES)
def test_a_private_key_beside_a_certificate_is_refused(cluster, tmp_path, name):
    certificate(tmp_path, host := own_address())
    public, key = ((tmp_path / f"authority.{kind}").read_text() for kind in ("pem", "key"))
    job, params = AUTHORITIES[name]
    text = json.dumps(params).replace("HOST", host).replace("PEM", json.dumps(public + key)[1:-1])
    said = told(refusal(cluster.client.exec, job, json.loads(text), dry_run=True))
    assert "private key" in said and key.splitlines()[2] not in said
    forbid(cluster, key.splitlines()[2])


def test_a_stored_plan_and_schedule_fail_without_a_new_copy(cluster, case):
    admin, params = cluster.client, case.fill(SET)
    cluster.output("config_schema_set", path=case.key, schema={"secret": False})
    plan = admin.exec("config_set", params, dry_run=True).job_id
    schedule = scheduled("config_set", params) | {"cron": "* * * * * *", "paused": True}
    cluster.output("schedule_add", schedule, name="stored")
    cluster.output("config_schema_set", path=case.key, schema=None)
    try:
        assert REFUSAL in case.run(f"apply {plan}", typed="y\n", status=1)
        cluster.output("schedule_resume", name="stored")
        run = wait_for("its run", lambda: cluster.output("schedule_list")[0].get("last"))["job"]
    finally:
        cluster.output("schedule_remove", name="stored")
    assert REFUSAL in cluster.result(wait_for_record(cluster, run)).description
    records = case.run("history export --name config_set").splitlines()
    [copy] = (record for record in records if case.word in record)
    assert f'"{plan}"' in copy
    assert case.stored() == {"host": "db1"}


@pytest.mark.parametrize(
    ("line", "typed"),
    [
        ("config set PATH/password WORD --secret", None),
        ("config set PATH/password WORD", "y\n"),
        ("config set PATH '{host: db2, password: WORD}' --secret=PATH/password", None),
        (f"{IMPORT} --secret --yes", None),
        (IMPORT, "y\ny\n"),
        ("config edit PATH --secret --yes", None),
    ],
)
def test_secret_encrypts_and_marks_in_one_revision(cluster, case, line, typed):
    said = case.run(line, typed=typed)
    assert ("Encrypt this value?" in said) == bool(typed)
    assert case.word not in said and "warning" not in said
    assert revision(cluster) == case.before + 1 and case.stored()["host"] in ("db1", "db2")
    assert revealed(cluster, case.key) == case.word
    cluster.client.config_delete(case.path)
    case.run("config set PATH/password WORD")
    case.assert_encrypted()


def test_a_dry_run_with_secret_changes_and_records_nothing(cluster, case):
    for line in ("set PATH/password WORD", "import values.json --path PATH"):
        assert "sha256:" in case.run(f"config {line} --secret --dry-run")
    assert revision(cluster) == case.before
    forbid(cluster, case.word)


def test_yes_does_not_answer_the_question_of_a_terminal(case):
    case.write("values.json", VALUES | {"api_token": "WORD"})
    said = case.run(f"{IMPORT} --yes", typed="n\n", status=2)
    assert "Encrypt these 2 values?" in said and f"{case.path}/api_token" in said
    case.assert_refused(said)


@pytest.mark.parametrize(
    "flags",
    [
        "--secret=PATH/password,PATH/dsn --plain=PATH/page_token",
        "--secret=PATH/password,PATH/dsn --plain",
    ],
)
def test_lists_answer_for_each_path(cluster, case, flags):
    values = VALUES | {"dsn": "WORD", "page_token": "page-7"}
    case.write("values.json", values)
    load = f"{IMPORT} --yes"
    assert "contradicts" in case.run(f"{load} --secret --plain", status=2)
    assert "no value for" in case.run(f"{load} --secret=PATH/pasword", status=2)
    assert f"clear: {case.key}\n" in case.run(f"{load} --plain=PATH/page_token", status=2)
    case.run(f"{load} {flags}")
    assert revealed(cluster, case.path) == case.fill(values)
    assert case.stored()["page_token"] == "page-7"
    case.assert_encrypted()


@pytest.mark.parametrize("method", ["config_set", "config_merge", "config_change", "secret"])
def test_python_answers_in_the_same_call(cluster, case, method):
    admin, values = cluster.client, case.fill(VALUES) | {"page_token": "page-7"}
    answers = {"secrets": [case.key], "plain": [f"{case.path}/page_token"]}
    if method == "secret":
        change = admin.config_set(case.key, case.word, secret=True)
    elif method == "config_change":
        change = admin.config_change(set={case.path: values}, **answers)
    else:
        change = getattr(admin, method)(case.path, values, **answers)
    assert change.revision == case.before + 1 and not change.warnings
    assert any(it["path"].startswith("schemas") for it in change.output)
    case.assert_encrypted()


def test_a_schedule_keeps_an_answered_secret_encrypted(cluster, case):
    schedule = scheduled("config_set", case.fill(SET | {"secrets": ["PATH/password"]}))
    cluster.output("schedule_add", schedule, name="answered", cron="* * * * * *")
    try:
        wait_for("its run", lambda: "password" in case.stored())
    finally:
        cluster.output("schedule_remove", name="answered")
    case.assert_encrypted()
    assert_no_leak(cluster)


def test_a_harmless_token_costs_one_answer_and_only_the_right_to_write(cluster):
    team = Service(cluster, may=["config_get", "config_set"])
    token = f"{team.path}/page_token"
    with team.client() as client:
        assert "`plain`" in refusal(client.config_set, token, "page-1").hint
        client.config_set(token, "page-1", secret=False)
        assert not client.config_set(token, "page-2").warnings
        assert client.config_get(token) == "page-2"
        error = refusal(client.config_set, team.path, {"page_token": "page-3", "token": "other"})
        assert error.paths == [f"{team.path}/token"]


def test_plain_for_a_map_answers_only_for_its_present_keys(case):
    case.run("config set PATH '{host: db1, page_token: page-1}' --plain")
    case.run("config set PATH/page_token page-2")
    case.run("config set PATH '{host: db1}'")
    case.assert_refused(case.run("config set PATH/password WORD", status=2))


@pytest.mark.parametrize("has_value", [True, False])
def test_plain_is_refused_at_a_secrets_path(cluster, case, has_value):
    case.run("config set PATH/password first --secret")
    if not has_value:
        cluster.client.config_delete(case.key)
    for line in ("PATH/password WORD --plain", "PATH '{password: WORD}' --plain=PATH"):
        assert f"{case.key} is a secret" in case.run(f"config set {line}", status=2)
    forbid(cluster, case.word)


def test_a_holder_needs_the_right_to_mark_only_for_a_whole_map(cluster):
    team, word = Service(cluster, may=["config_set"]), new_password()
    key, login = f"{team.path}/password", f"{team.path}/login"
    with team.client() as client:
        client.config_set(key, word, secret=True)
        before = revision(cluster)
        with pytest.raises(tiebeam.Declined, match=MARK):
            client.config_set(login, {"word": word}, secret=True)
        assert revision(cluster) == before
        permit = cluster.output("permit_issue", to=team.name, may=[MARK], paths=[team.path])
        client.config_set(login, {"word": "first"}, secret=True)
        cluster.output("permit_revoke", permit=permit["permit"])
        client.config_set(login, {"word": word}, secret=True)
    assert revealed(cluster, key) == word
    forbid(cluster, word)


def store_in_clear(case):
    """Leaves a password in clear and without an answer, as an older release has stored it."""
    case.cluster.client.config_set(case.key, "old-word", secret=False)
    case.cluster.output("config_schema_set", path=case.key, schema=None)


@pytest.mark.parametrize("has_answer", [True, False])
def test_secret_replaces_a_value_in_clear(cluster, case, has_answer):
    if has_answer:
        case.run("config set PATH/password old-word --plain")
    else:
        store_in_clear(case)
    before = revision(cluster)
    assert "warning" not in case.run("config set PATH/password WORD --secret")
    assert revision(cluster) == before + 1
    case.assert_encrypted()


def test_a_stored_clear_value_can_be_repeated_and_no_other(cluster, case):
    store_in_clear(case)
    values = VALUES | {"password": "old-word"}
    case.write("values.json", values)
    case.write("prod.yaml", {"values": {"PATH": values | {"host": "db3"}}})
    case.run("config set PATH/password old-word")
    case.run(f"{IMPORT} --yes")
    case.run("cluster apply prod.yaml --yes")
    assert REFUSAL in case.run("config set PATH/password WORD", status=2)
    assert case.stored() == {"host": "db3", "password": "old-word"}
    assert "set a new one" in case.run("config set PATH/password old-word --secret")


def test_a_stored_clear_value_can_be_moved_and_restored(cluster, case):
    store_in_clear(case)
    before = revision(cluster)
    case.run("config move PATH/password PATH/token --yes")
    cluster.client.config_delete(case.path)
    case.run("config undo last --yes")
    assert case.stored() == {"host": "db1", "token": "old-word"}
    case.run(f"config rollback {before} PATH --yes")
    assert case.stored() == {"host": "db1", "password": "old-word"}


def test_another_hash_does_not_replace_a_secret(cluster):
    admin, vault, other = cluster.client, Vault(cluster), Vault(cluster)
    shown, before = admin.config_get(other.secret), revision(cluster)
    for write in (admin.config_set, admin.config_merge):
        with pytest.raises(tiebeam.JobFailed, match="hash of another secret"):
            write(vault.path, {"host": "db2", "pw": shown})
    assert revision(cluster) == before
    admin.config_set(vault.path, admin.config_get(vault.path) | {"host": "db2"})
    assert revealed(cluster, vault.path) == vault.first | {"host": "db2"}


def test_a_pipe_does_not_get_a_hash_in_place_of_one_secret(cluster):
    vault, shell = Vault(cluster), cluster.shell
    get = f"config get {vault.secret}"
    for flag in ("", "--stale", f"--revision {revision(cluster)}"):
        said = shell(f"{get} {flag}", status=1)
        assert "--reveal" in said and "sha256:" not in said
    assert shell(f"{get} --reveal") == vault.first["pw"] + "\n"
    assert json.loads(shell(f"{get} -j")) == cluster.client.config_get(vault.secret)
    assert "sha256:" in shell(f"config get {vault.path}")
    assert "sha256:" in Shell(shell.variables, terminal=True)(get)
