"""Checks the log and the diffs of a path that many clients have changed at once."""

import itertools

from lab.cluster import wait_for
from limits.load import BATCH, Rpc

ABSENT = "(absent)"


def diff(path, old, new):
    """Of a change whose parent exists. Maps must have the same keys."""
    if isinstance(old, dict) and isinstance(new, dict):
        return [one for key in old for one in diff(f"{path}/{key}", old[key], new[key])]
    op = "add" if old == ABSENT else "remove" if new == ABSENT else "replace"
    sides = {side: it for side, it in {"old": old, "value": new}.items() if it != ABSENT}
    return [] if old == new else [{"op": op, "path": path} | sides]


def read_log(cluster, path, since):
    """Oldest first."""
    log, query = [], {"path": path, "since": since, "limit": 1000}
    while page := cluster.client.exec("config_log", query, volatile=True).output:
        log += page
        query["before"] = page[-1]["revision"]
    return log[::-1]


def check_log(cluster, path, answers):
    """Returns each revision's value, oldest first, from the first of these `JobResult`s on.

    That first change is taken on trust. The log may also have changes that got no answer.
    """
    changed = [answer for answer in answers if answer.revision]
    revisions = {answer.revision for answer in changed}
    assert len(revisions) == len(changed), "two answers have one revision"

    def whole_log():
        log = read_log(cluster, path, min(revisions))
        return revisions <= {entry["revision"] for entry in log} and log

    log = wait_for("each acknowledged change is in the log", whole_log)
    jobs = {entry["revision"]: entry["job"] for entry in log}
    assert len(set(jobs.values())) == len(log), "a job or a revision is in the log twice"

    rpc, replies = Rpc(cluster), []
    rpc.url = cluster.master().url
    with rpc.connect() as connection:
        for at in range(0, len(log), BATCH):
            ids = [[entry["job"]] for entry in log[at : at + BATCH]]
            replies += rpc.batch("job_info", ids, connection)
    records = {revision: reply["result"] for revision, reply in zip(jobs, replies, strict=True)}
    values = {revision: it["parameters"].get("value", ABSENT) for revision, it in records.items()}
    for earlier, revision in itertools.pairwise(values):
        change = diff(path, values[earlier], values[revision])
        assert change and records[revision].get("change") == change, (change, records[revision])
    for answer in changed:
        record = records[answer.revision]
        assert (answer.job_id, answer.output) == (jobs[answer.revision], record["change"]), record
    return values
