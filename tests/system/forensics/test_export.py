"""The export as JSON Lines and CSV, and the programs that read it."""

import csv
import io
import json
from collections import Counter

import duckdb
import pytest

from forensics.commands import (
    ALLOW_SHELL,
    export,
    export_through,
    jobs_in,
    online,
    parse_lines,
    run,
    save_bundle,
    script,
)
from forensics.evidence import canonical
from lab.cluster import need, wait_for
from lab.records import wait_for_record

REASONS = ['Größe, "日本語"', "two\nlines", "C:\\temp\\ 😀", "ticket 4711"]
FORMULAS = ["=1+1", "+1", "-1", "@SUM(A1)", '=CONCAT("a","b")', " =1", "\t=1"]
CSV_HEADER = "index,time,type,job,name,user,outcome,revision,source,reason,text"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(settings=ALLOW_SHELL)
    alice = cluster.user("alice", "exaadm")
    for at, reason in enumerate(REASONS + FORMULAS):
        alice.config_set("app/port", at, reason=reason)
    # Together these need several pages of 1 MiB.
    for at in range(40):
        last = cluster.client.config_set(f"app/large/k{at}", "é" * 15_000).job_id
    wait_for_record(cluster, last)
    wait_for_record(cluster, alice.exec("command_run", script("exit 1"), check=False).job_id)
    # Logins are recorded in batches, some seconds later.
    wait_for("a login's record", lambda: any(one["type"] == "access" for one in export(cluster)))
    return cluster


@pytest.fixture(scope="module", params=["export", "bundle"])
def saved(cluster, request):
    """A file, and its lines as Python reads them."""
    path = cluster.folder / f"{request.param}.jsonl"
    if request.param == "bundle":
        return path, save_bundle(cluster, path)
    text = online(cluster, "history", "export").stdout
    path.write_bytes(text.encode())
    return path, parse_lines(text)


def test_an_export_has_each_record_once_oldest_first_as_it_was_hashed(cluster, tmp_path):
    _, *bundled, _ = save_bundle(cluster, tmp_path / "bundle")
    text = online(cluster, "history", "export").stdout
    assert len(text.encode()) > 2 << 20
    lines = parse_lines(text)
    expected = [(line["index"], line["record"]) for line in bundled if line["type"] != "tree"]
    assert [(line["index"], line["record"]) for line in lines[: len(expected)]] == expected
    assert {line["type"] for line in lines} == {"job", "access", "event"}
    for line, raw in zip(lines, text.encode().splitlines(), strict=True):
        record = line["record"]
        assert list(line) == ["index", "type", "time", "record"]
        assert line["time"] == (record["stages"]["finished"] if "job" in record else record["time"])
        assert canonical(record) in raw


def test_jq_reads_it(saved):
    path, lines = saved
    assert parse_lines(run([need("jq"), "-c", ".", path]).stdout) == lines
    query = 'select(.type == "job" and .record.user == "alice") | .record.reason // empty'
    assert parse_lines(run([need("jq"), query, path]).stdout) == REASONS + FORMULAS


def test_duckdb_reads_it(saved):
    path, lines = saved
    source = f"read_json('{path}', maximum_depth=1)"
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as database:
        users = database.sql(
            f"select record->>'user', count(*) from {source} group by 1"
        ).fetchall()
        reasons = database.sql(
            f"select record->>'reason' from {source} "
            "where (record->>'user') = 'alice' and (record->>'name') = 'config_set'"
        ).fetchall()
    assert dict(users) == Counter(line.get("record", {}).get("user") for line in lines)
    assert [reason for (reason,) in reasons] == REASONS + FORMULAS


def export_csv(cluster, *flags):
    text = online(cluster, "history", "export", "--format", "csv", *flags).stdout
    assert text.startswith(CSV_HEADER + "\n") and text.count(CSV_HEADER) == 1
    return list(csv.DictReader(io.StringIO(text, newline=""), strict=True))


def test_csv_has_a_row_for_each_record(cluster):
    lines = export(cluster)
    rows = export_csv(cluster)[: len(lines)]
    told = cluster.client.exec("what_happened", {"about": "alice"}, volatile=True).output["rows"]
    texts = {row["job"]: row["text"] for row in told if "job" in row}
    for line, row in zip(lines, rows, strict=True):
        record = line["record"]
        expected = {
            "index": str(line["index"]),
            "time": line["time"],
            "type": line["type"],
            "job": record.get("job", ""),
            "name": record.get("name") or record.get("audit") or record["event"],
            "user": record.get("user", ""),
            "outcome": record.get("outcome", ""),
            "revision": str(record.get("result", {}).get("result_revision", "")),
            "source": record.get("request", {}).get("peer") or record.get("source", ""),
        }
        assert list(row) == CSV_HEADER.split(",")
        assert {name: row[name] for name in expected} == expected
    assert len(texts) > len(REASONS + FORMULAS)
    assert {row["job"]: row["text"] for row in rows if row["job"] in texts} == texts


def test_csv_keeps_a_spreadsheet_from_running_a_reason(cluster):
    rows = export_csv(cluster, "--by", "alice", "--name", "config_set")
    assert [row["reason"] for row in rows] == REASONS + [f"'{text}" for text in FORMULAS]


def test_csv_without_a_record_is_its_header(cluster):
    assert export_csv(cluster, "--by", "nobody") == []


def test_a_collector_gets_each_record_once_with_after(cluster):
    collected = export(cluster)
    made = []
    for value in range(3):
        made.append(cluster.client.config_set("app/collected", value).job_id)
        wait_for_record(cluster, made[-1])
        collected += export(cluster, "--after", collected[-1]["index"])
    assert jobs_in(collected)[-3:] == made
    assert export(cluster, "--after", 0)[: len(collected)] == collected
    last = collected[-1]["index"]
    assert jobs_in(export(cluster, "--after", last)) == []
    first = next(line["index"] for line in collected if line["record"].get("job") == made[0])
    assert jobs_in(export(cluster, "--after", first, "--path", "app/collected")) == made[1:]


def test_an_export_ends_with_the_newest_record_at_its_start(cluster):
    pages = [cluster.client.call("history_export", [{}])]
    later = cluster.client.config_set("app/later", 1).job_id
    everything = export_through(cluster, later)
    while pages[-1]["cursor"]:
        assert len(pages) < 20, json.dumps(pages[-1])[:200]
        pages.append(cluster.client.call("history_export", [{"cursor": pages[-1]["cursor"]}]))
    lines = parse_lines("".join(page["lines"] for page in pages))
    assert len(pages) > 1
    assert lines == everything[: len(lines)]
    assert jobs_in(everything) == [*jobs_in(lines), later]
