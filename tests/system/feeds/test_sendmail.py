"""What a mail feed says and leaves behind when `sendmail` fails."""

import os
from pathlib import Path

import pytest

from lab.cluster import wait_for
from lab.templates import holding


@pytest.fixture
def error_of(make_cluster, tmp_path):
    """`error_of(script)` is the error of a feed that has this script as its `sendmail`."""

    def send(script):
        (tmp_path / "sendmail").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "sendmail").chmod(0o755)
        cluster = make_cluster(environment={"PATH": f"{tmp_path}:{os.environ['PATH']}"})
        feed = {"as": "mail", "to": "nightshift@pager.invalid", "what": {"names": ["config_set"]}}
        cluster.output("feed_set", feed, name="ops")
        cluster.client.config_set("app/x", 1)
        return wait_for("an error", lambda: cluster.output("feed_list")[0]["error"], limit=300)

    return send


def test_the_error_has_the_reason_and_not_the_recipient(error_of):
    error = error_of('echo "fatal: mailbox is full: $3" >&2; exit 75')
    assert "exit status: 75" in error and "fatal: mailbox is full" in error
    assert "nightshift" not in error and "pager" not in error


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def test_a_timeout_ends_the_helper_of_sendmail(error_of, tmp_path):
    helpers, gate = tmp_path / "helpers", tmp_path / "gate"
    helper = f"while [ -e {gate} ]; do sleep 0.2; done"
    with holding(gate):
        error = error_of(f"echo queue is locked >&2; {helper} & echo $! >>{helpers}; wait")
        first = int(helpers.read_text().split()[0])
        wait_for("the helper's end", lambda: has_ended(first))
    assert "no answer" in error and "queue is locked" in error
