"""Defaults and choices, and what a new version means for a schedule's parameters."""

import contextlib
import secrets

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.plugins import install, write_plugin


def test_defaults_choices_and_a_dangling_option(cluster):
    job = {"script": 'echo "$@"', "run": ["go", "--tag", "{tag}", "--dry-run"], "once": True}
    optional = job | {"params": [{"name": "tag", "optional": True}]}
    folder = write_plugin(cluster.folder, "prune", go=optional)
    for verb in ("check", "add"):
        assert '"--tag={tag}"' in cluster.cli("plugin", verb, folder).stderr
    job["params"] = [{"name": "tag", "default": "daily", "choices": ["daily", "weekly"]}]
    assert "--tag" not in install(cluster, "prune", go=job).stderr
    assert cluster.output("prune_go") == "--tag daily --dry-run\n"
    assert cluster.output("prune_go", tag="weekly") == "--tag weekly --dry-run\n"
    with pytest.raises(tiebeam.InvalidParameter, match="weekly"):
        cluster.exec("prune_go", tag="hourly")


def test_a_denied_write_points_to_writes(cluster):
    install(cluster, "deny", go={"script": f"touch {cluster.exchange}/x", "once": True})
    assert "`writes`" in cluster.exec("deny_go").description


def test_a_schedule_does_not_write_a_secret_that_lost_its_mark(cluster):
    cluster.output("config_schema_set", path="app/key", schema={"secret": True})
    params = {"path": "app/key", "value": "hunter2"}
    cluster.output("schedule_add", name="k", cron="* * * * * *", job="config_set", params=params)
    cluster.output("schedule_pause", name="k")
    wait_for("no live run", lambda: not cluster.output("lock_list"))
    cluster.output("config_schema_set", path="app/key", schema={"secret": False})
    cluster.output("schedule_resume", name="k")
    wait_for("a declined run", lambda: "declined" in str(cluster.output("schedule_list")))
    cluster.output("schedule_remove", name="k")
    assert "hunter2" not in str(cluster.client.config_get("app"))


def test_what_a_schedule_holds_as_a_secret_stays_one(cluster):
    secret = secrets.token_hex(12)

    def add_version(version, param, run=("go",)):
        job = {"script": f"echo v{version}; cat", "run": run, "once": True, "params": [param]}
        return install(cluster, "sign", version, go=job).stderr

    def wait_for_run(words):
        def has_words():
            runs = cluster.client.history(name="sign_go", limit=3)
            return any(words in str(cluster.client.info(run["job"])) for run in runs)

        wait_for(words, has_words)

    add_version("1", {"name": "key", "secret": True})
    params = {"key": secret}
    cluster.output("schedule_add", name="s", cron="* * * * * *", job="sign_go", params=params)
    assert "the schedule s keeps `key` secret" in add_version("2", {"name": "key"})
    wait_for_run("v2\\n")
    assert "would show its secret" in add_version("3", {"name": "key"}, ["go", "{key}"])
    wait_for_run("holds it as a secret")
    assert 'will fail: there is no parameter "key"' in add_version("4", {"name": "token"})
    cluster.output("schedule_remove", name="s")
    for path in cluster.folder.rglob("*"):
        with contextlib.suppress(OSError):
            assert secret.encode() not in path.read_bytes(), path
