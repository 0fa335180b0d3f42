"""Searches and counts give what a plain filter over the export gives.

TIEBEAM_SEED varies the records and the questions.
"""

import copy
import json
import random
import string
from collections import Counter
from datetime import datetime

import pytest

from forensics.commands import (
    ALLOW_SHELL,
    count,
    export,
    export_through,
    jobs_in,
    online,
    script,
    search,
)
from lab.cluster import PATIENCE, wait_for
from lab.records import wait_for_record
from lab.seeds import SEED
from lab.shell import Shell

JOBS = 250
WORDS = [
    *['say "no"', "it's", "line\nbreak", "line\\nbreak", "C:\\temp\\", "tab\there", "\x1b[1m"],
    *["Größe", "GRÖSSE", "日本語", "😀", "a\u2028b", "No Space", "50%_.*", "--all", '":"', "12"],
]
# These stand in the JSON of many records, but mostly not in a member that a search looks at.
OTHER_TEXTS = ["nonce", "json-rpc", "exaadm", '","', "\\u001b", "\\\\", "*", "?", "alice", "127.0"]
PATHS = ["app/web", "app/web/port", "app/web/tls", "app/web/tls/port", "app/webs", "app/db/port"]
USERS = ["admin", "alice", "bob"]
NAMES = ["config_set", "config_delete", "config_get", "command_run"]
COUNT_KEYS = ["name", "user", "outcome", "kind", "day", "hour"]
ASCII_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(settings=ALLOW_SHELL)


@pytest.fixture(autouse=True)
def print_seed():
    print(f"TIEBEAM_SEED={SEED}")


def random_text(dice):
    return " ".join(dice.choices(WORDS, k=dice.choice([1, 1, 2, 3])))


def random_value(dice, depth=0):
    kind = dice.randrange(7 if depth < 2 else 4)
    if kind < 4:
        return [random_text(dice), random_text(dice), dice.choice([12, 120, "12"]), True][kind]
    if kind == 4:
        return [dice.choice([*WORDS, 12]) for _ in range(dice.randrange(4))]
    # The few values of `port` make it likely that a new map leaves it as it was.
    return {
        "port": dice.choice([12, 120]),
        dice.choice(["tls", "note"]): random_value(dice, depth + 1),
    }


def run_random_job(dice, client):
    (name,) = dice.choices(NAMES, [12, 2, 2, 1])
    params = {"path": dice.choice(PATHS)}
    if name == "config_set":
        params["value"] = random_value(dice)
    if name == "command_run":
        # Octal escapes keep the output's text out of the parameters.
        escaped = "".join(f"\\{byte:03o}" for byte in random_text(dice).encode())
        params = script(f'printf "$0"; exit {dice.randrange(2)}', escaped)
    # A reason takes no control character but tabs and line ends.
    reason = dice.choice([None, random_text(dice).replace("\x1b", "")])
    return client.exec(name, params, reason=reason, check=False, timeout=PATIENCE).job_id


@pytest.fixture(scope="module")
def lines(cluster):
    """The export after many random jobs. A line has the values of `app` around its job, too."""
    dice = random.Random(SEED)
    clients = [cluster.client, *(cluster.user(name, "exaadm") for name in USERS[1:])]
    made = [run_random_job(dice, dice.choice(clients)) for _ in range(JOBS)]
    for job in made:
        wait_for_record(cluster, job)
    lines = export(cluster)
    assert set(made) <= set(jobs_in(lines))
    config = {"app": {}}
    for line in sorted(lines, key=lambda line: dig(line, "record/result/result_revision", 0)):
        line["before"] = copy.deepcopy(config)
        for change in line["record"].get("change", []):
            parent, _, name = change["path"].rpartition("/")
            if change["path"].startswith("app/") and change["op"] == "remove":
                del dig(config, parent)[name]
            elif change["path"].startswith("app/"):
                dig(config, parent)[name] = copy.deepcopy(change["value"])
        line["after"] = copy.deepcopy(config)
    assert config["app"] == cluster.client.config_get("app", volatile=True)
    return lines


def dig(value, path, absent=None):
    for name in path.split("/"):
        if not isinstance(value, dict) or name not in value:
            return absent
        value = value[name]
    return value


def as_text(scalar):
    return scalar if isinstance(scalar, str) else json.dumps(scalar)


def texts_in(value):
    if isinstance(value, dict):
        is_secret = list(value) == ["secret"] and isinstance(value["secret"], str)
        return [] if is_secret else [*value, *texts_in(list(value.values()))]
    if isinstance(value, list):
        return [text for item in value for text in texts_in(item)]
    return [] if value is None else [as_text(value)]


def searched_texts(line):
    record = line["record"]
    if line["type"] == "access":
        return texts_in([record.get(name) for name in ("user", "source", "object")])
    if line["type"] != "job":
        return []
    values = [
        record.get("reason"),
        *record["parameters"].values(),
        dig(record, "result/result_desc"),
    ]
    values += [
        one.get(name) for one in record.get("change", []) for name in ("path", "old", "value")
    ]
    return texts_in(values + [command.get("output") for command in record["commands"]])


def end_of(line):
    """The time of a job's last stage, by which periods and counts go."""
    return dig(line, "record/stages/committed") or line["time"]


def has_parameter(line, pair):
    name, _, wanted = pair.partition("=")
    value = line["record"].get("parameters", {}).get(name)
    items = value if isinstance(value, list) else [value]
    return any(isinstance(item, str | int) and as_text(item) == wanted for item in items)


def differs(line, path):
    # As JSON, because Python takes `true` for 1.
    before, after = (json.dumps(dig(line[at], path), sort_keys=True) for at in ("before", "after"))
    return before != after


def contains(text, part):
    return part.translate(ASCII_LOWER) in text.translate(ASCII_LOWER)


RULES = {
    "text": lambda line, part: any(contains(text, part) for text in searched_texts(line)),
    "where": has_parameter,
    "path": differs,
    "name": lambda line, name: line["type"] == "job" and line["record"]["name"] == name,
    "by": lambda line, user: line["record"].get("user") == user,
    "outcome": lambda line, outcome: line["record"].get("outcome") == outcome,
    "since": lambda line, at: datetime.fromisoformat(end_of(line)) >= datetime.fromisoformat(at),
    "until": lambda line, at: datetime.fromisoformat(end_of(line)) <= datetime.fromisoformat(at),
}


def plain_filter(lines, question):
    return [line for line in lines if all(RULES[key](line, value) for key, value in question)]


def flags_of(question):
    return [f"--{key}={value}" for key, value in question]


def compare(cluster, lines, question):
    """Asks for a list and for an export, and returns the number of hits."""
    expected, flags = plain_filter(lines, question), flags_of(question)
    # The questions themselves add logins to the history.
    last = lines[-1]["index"]
    found = [one for one in search(cluster, *flags) if 0 < one.get("index", 0) <= last]
    newest_first = [line["index"] for line in reversed(expected) if line["type"] != "event"]
    assert [one["index"] for one in found] == newest_first, question
    exported = [line["index"] for line in export(cluster, *flags) if line["index"] <= last]
    assert exported == [line["index"] for line in expected], question
    for part in (value for key, value in question if key == "text"):
        for one in found:
            excerpt = one["match"]["excerpt"]
            assert len(excerpt) <= 120 and contains(excerpt, part), (question, one)
    return len(expected)


def random_part(dice):
    text = f"{dice.choice(WORDS)} {dice.choice(WORDS)}"
    start = dice.randrange(len(text) - 1)
    return dice.choice([str, str.upper, str.lower])(text[start : start + dice.randint(2, 6)])


def random_question(dice, lines):
    """One key that looks into records, and up to two others."""
    content = [
        ("text", random_part(dice)),
        ("where", f"path={dice.choice(PATHS)}"),
        ("path", dice.choice(PATHS)),
    ]
    # A bound that is the very time of a record shows that both bounds are inclusive.
    others = [
        ("name", dice.choice(NAMES[:2])),
        ("by", dice.choice(USERS)),
        ("outcome", dice.choice(["ok", "ok", "failed"])),
        ("since", end_of(dice.choice(lines))),
        ("until", end_of(dice.choice(lines))),
    ]
    first = content.pop(dice.randrange(len(content)))
    return [first, *dice.sample(content + others, dice.randint(1, 2))]


@pytest.mark.long
def test_a_search_for_a_text_equals_a_plain_filter(cluster, lines):
    assert all(compare(cluster, lines, [("text", word)]) for word in WORDS)
    dice = random.Random(SEED)
    for text in [*OTHER_TEXTS, "größe", "no space", *(random_part(dice) for _ in range(10))]:
        compare(cluster, lines, [("text", text)])


def test_a_search_for_parameters_equals_a_plain_filter(cluster, lines):
    pairs = ["value=12", "value=true", "value=1", "value=", "nodes=11", "argv=-c", "username=bob"]
    pairs += ["username=BOB", "port=12", "path=app/web", *(f"value={word}" for word in WORDS[:11])]
    hits = [compare(cluster, lines, [("where", pair)]) for pair in pairs]
    assert sum(map(bool, hits)) > len(hits) / 2
    for path in PATHS[:3]:
        compare(cluster, lines, [("where", "value=12"), ("where", f"path={path}")])


def test_a_search_for_a_path_equals_a_plain_filter(cluster, lines):
    assert all(compare(cluster, lines, [("path", path)]) for path in ["app", "app/db", *PATHS])
    assert not any(compare(cluster, lines, [("path", path)]) for path in ["app/we", "app/port"])


@pytest.mark.long
def test_combined_keys_equal_a_plain_filter(cluster, lines):
    dice = random.Random(SEED)
    hits = [compare(cluster, lines, random_question(dice, lines)) for _ in range(30)]
    assert sum(map(bool, hits)) > len(hits) / 3


@pytest.mark.long
def test_counts_equal_a_plain_filter(cluster, lines):
    dice = random.Random(SEED)
    jobs = [line for line in lines if line["type"] == "job"]
    # Other tests of this file add jobs later.
    until = [("until", max(map(end_of, jobs)))]
    asked = [([key], until) for key in COUNT_KEYS] + [(["day", "outcome"], until)]
    for _ in range(20):
        question = dict(until + random_question(dice, jobs))
        asked.append((dice.sample(COUNT_KEYS, dice.randint(1, 2)), list(question.items())))
    for keys, question in asked:
        expected = Counter()
        for line in plain_filter(jobs, question):
            values = line["record"] | {"day": end_of(line)[:10], "hour": end_of(line)[:13]}
            expected[tuple(values[key] for key in keys)] += 1
        rows = [dict(zip(keys, one, strict=True), count=n) for one, n in sorted(expected.items())]
        assert count(cluster, ",".join(keys), *flags_of(question)) == rows, (keys, question)


def test_a_pipe_gets_counts_between_tabs_and_a_terminal_the_zone(cluster, lines):
    flags = ["--count", "user,name", "--name", "user_create", "--where", "username=bob"]
    assert online(cluster, "history", *flags).stdout == "admin\tuser_create\t1\n"
    table = Shell(cluster.cli_environment(), terminal=True)("history --count day,outcome")
    assert table.split()[:4] == ["DAY", "(UTC)", "OUTCOME", "COUNT"]


@pytest.mark.parametrize("before", [0, 41, 300])
@pytest.mark.parametrize("length", [12, 118, 120, 200])
def test_an_excerpt_has_at_most_120_characters(cluster, before, length):
    text = f"<{before}-{length}>".ljust(length, "ß")
    job = cluster.client.config_set("app/long", "日" * before + text + "😀" * 300).job_id
    found = next(one for one in search(cluster, "--text", text) if one["job"] == job)
    assert found["match"]["field"] == "parameters"
    assert len(found["match"]["excerpt"]) <= 120
    assert text[:118] in found["match"]["excerpt"]


def test_a_row_ends_with_the_excerpt(cluster):
    failing = script("echo starting; printf '/opt: No %s left on device' room; exit 1")
    job = cluster.exec("command_run", failing).job_id
    wait_for_record(cluster, job)
    (row,) = online(cluster, "history", "--text", "no room").stdout.splitlines()
    assert (row.split("\t")[0], row.split("\t")[-1]) == (job, "/opt: No room left on device")
    table = Shell(cluster.cli_environment(), terminal=True)("history --text 'no room'")
    assert "MATCH" in table and "output: /opt: No room left on device" in table


def test_a_read_that_quotes_a_text_is_not_found(cluster):
    job = cluster.client.config_set("app/quoted", "only-once").job_id
    read = cluster.exec("config_get", path="app/quoted")
    assert read.output == "only-once"
    wait_for_record(cluster, read.job_id)
    assert [one["job"] for one in search(cluster, "--text", "only-once")] == [job]


def test_secrets_never_match(cluster):
    secret = "hunter2-hunter2-hunter2"
    schema = {"properties": {"password": {"secret": True}}}
    cluster.output("config_schema_set", path="app/shop", schema=schema)
    change = cluster.client.config_set("app/shop", {"password": secret, "host": "shop-1"}).job_id
    cluster.output("user_create", username="kim", userid=3000, group="exausers", password=secret)
    job = cluster.exec("command_run", script("true"), env={"KEY": secret}, stdin=secret).job_id
    assert secret not in json.dumps(export_through(cluster, job))
    assert [one["job"] for one in search(cluster, "--text", "shop-1")] == [change]
    commitment = cluster.client.config_get("app/shop/password", volatile=True)["secret"]
    for text in (secret, secret[:7], "withheld", commitment[-20:]):
        assert search(cluster, "--text", text) == [], text
    for pair in (f"password={secret}", "password=withheld", f"stdin={secret}"):
        assert search(cluster, "--where", pair) == [], pair


def test_a_live_job_is_found_but_not_counted_or_exported(cluster):
    job = cluster.client.start("command_run", script("sleep 300"), reason='a "lïve" one')
    wait_for("the command", cluster.nodes[0].shims)
    for flags in (["--text", '"lïve" ONE'], ["--where", "argv=sleep 300"]):
        assert [(one["job"], one["outcome"]) for one in search(cluster, *flags)] == [(job, None)]
        assert count(cluster, "name", *flags) == export(cluster, *flags) == []
    (found,) = search(cluster, "--text", "lïve")
    assert found["match"] == {"field": "reason", "excerpt": 'a "lïve" one'}
    assert search(cluster, "--text", "lïve", "--where", "argv=sleep 301") == []
    cluster.client.cancel(job)
    wait_for_record(cluster, job)
    assert count(cluster, "outcome", "--text", "lïve") == [{"outcome": "cancelled", "count": 1}]


def test_a_search_leaves_no_record(cluster):
    first = cluster.client.config_set("app/around", 1).job_id
    leaked = "a-leaked-password"
    assert search(cluster, "--text", leaked) == search(cluster, "--where", f"value={leaked}") == []
    assert count(cluster, "user", "--text", leaked) == []
    last = cluster.client.config_set("app/around", 2).job_id
    lines = export_through(cluster, last)
    assert jobs_in(lines)[-2:] == [first, last]
    assert leaked not in json.dumps(lines) + cluster.nodes[0].log()


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--text", ""], ["text", "1 to 200"]),
        (["--text", "é" * 201], ["text", "1 to 200"]),
        (["--where", "username"], ["where", "NAME=VALUE"]),
        (["--where", "a=1", "--where", "a=2"], ["where", "twice"]),
        ([f"--where=p{n}=1" for n in range(9)], ["where", "1 to 8"]),
        (["--path", "app//port"], ["path"]),
        (["--count", "colour"], ["count", *COUNT_KEYS]),
        (["--count", "day,user,name"], ["count", "one or two"]),
        (["export", "--text", ""], ["text", "1 to 200"]),
        (["export", "--format", "xml"], ["format", "jsonl", "csv"]),
        (["export", "--after", "soon"], ["after"]),
        (["export", "--after", "999999"], ["after", "newest record"]),
        (["export", "--bundle", "--name", "config_set"], ["name", "since", "until"]),
        (["export", "--bundle", "--text", "x"], ["text", "since", "until"]),
        (["export", "--bundle", "--after", "1"], ["after", "since", "until"]),
        (["export", "--bundle", "--format", "csv"], ["format"]),
    ],
    ids=lambda value: " ".join(value)[:30],
)
def test_bad_input_is_refused_with_its_field(cluster, flags, words):
    ended = online(cluster, "history", *flags, status=2)
    assert all(word in ended.stderr for word in words), ended.stderr
    assert ended.stdout == ""
