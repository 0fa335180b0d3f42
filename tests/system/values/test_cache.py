"""`--cache` starts a program, or renders its files, while the cluster is off."""

import contextlib
import os
import re
import shutil
import subprocess
import time
import uuid

import pytest

from lab.cluster import PATIENCE, lacking, wait_for
from lab.render import mark_secret
from lab.restore import back_up
from lab.time_limits import time_limit
from lab.watchers import Service
from values.application import Application

USED = "is used: revision"
VARIABLES = {"PORT": "80", "port": "80"}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def read_live(app, run):
    """Fills the cache anew. A busy node must not lose the race against an older one."""
    app.cache.unlink(missing_ok=True)
    return run("--cache", app.cache)


def cached_application(cluster, folder):
    app = Application(Service(cluster, reveal=True), folder)
    app.write_template("{{ VALUE.port }}")
    app.service.set({"port": 80})
    assert read_live(app, app.start) == VARIABLES
    return app


@pytest.fixture
def app(cluster, tmp_path):
    return cached_application(cluster, tmp_path)


def offline(app):
    """Flags with which no node is found, and none is waited for."""
    return "--cache", app.cache, "--socket", app.folder / "none", "--retry-for", "0"


def online(app, argv):
    """The first run that the cluster answers before the cache is due."""

    def look():
        options = {"capture_output": True, "text": True, "timeout": PATIENCE}
        ended = subprocess.run(argv, env=app.environment, **options)
        return USED not in ended.stderr and ended

    return wait_for("an answer", look)


def revoke_token(service):
    service.cluster.output("token_revoke", username=service.name, name="web")


def revoke_permit(service):
    service.cluster.output("permit_revoke", permit=service.permit)


def delete_path(service):
    service.cluster.client.config_delete(service.path)


@contextlib.contextmanager
def frozen(nodes):
    for node in nodes:
        node.pause()
    try:
        yield
    finally:
        for node in nodes:
            node.resume()


@contextlib.contextmanager
def killed(nodes):
    for node in nodes:
        node.kill9()
    try:
        yield
    finally:
        for node in nodes:
            node.start(wait=False)


def test_a_program_starts_with_the_last_values_and_their_secrets(cluster, app):
    mark_secret(cluster, f"{app.service.path}/password")
    app.service.set({"port": 1.0, "password": "sesame"})
    with app.cache.open() as replaced:
        online(app, app.command_line("--cache", app.cache)).check_returncode()
        assert "sesame" not in replaced.read()
    assert list(app.folder.glob("values*")) == [app.cache]
    revision = cluster.output("cluster_info")["revision"]
    with frozen(cluster.nodes):
        variables = app.start("--cache", app.cache, "--retry-for", str(2 * PATIENCE))
    assert variables == {"PORT": "1.0", "port": "1.0", "PASSWORD": "sesame", "password": "sesame"}
    assert re.search(rf"{USED} {revision}, read [1-9].* ago", app.said), app.said
    assert "sesame" not in app.said


def test_a_refusal_also_deletes_what_a_killed_writer_has_left(app):
    others = {app.folder / f"{app.cache.name}.old", app.folder / f"values2.{uuid.uuid4().hex}"}
    for copy in [f"{app.cache}.{uuid.uuid4().hex}", *others]:
        shutil.copy(app.cache, copy)
    revoke_token(app.service)
    assert online(app, app.command_line("--cache", app.cache)).returncode == 3
    assert set(app.folder.glob("values*")) == others


def test_a_cache_must_be_whole_and_have_all_paths(app):
    whole = app.cache.read_text()
    assert app.start(*offline(app), "--prefix", "A_") == {"A_PORT": "80", "A_port": "80"}
    assert app.cache.read_text() == whole
    assert "lacks app/other" in app.refusal("app/other", *offline(app), status=4)
    for text in (whole[:-9], ""):
        app.cache.write_text(text)
        app.refusal(*offline(app), status=4)
        app.start("--cache", app.cache)
        assert app.start(*offline(app)) == VARIABLES
    app.cache.unlink()
    app.refusal(*offline(app), status=4)
    app.render(*offline(app), status=4)


def test_a_cache_that_another_user_can_write_is_refused(app):
    assert app.cache.stat().st_mode & 0o777 == 0o600
    if os.geteuid():
        lacking("root, who can give a file away")
    for owner, mode in [(0, 0o620), (0, 0o602), (65534, 0o600)]:
        os.chown(app.cache, owner, -1)
        app.cache.chmod(mode)
        assert "another user" in app.refusal(*offline(app), status=4)


def test_a_cache_that_cannot_be_written_stops_no_start_and_replaces_no_other_file(app):
    for file in (app.token_file, app.folder / "absent/values", app.folder):
        assert app.start("--cache", file) == VARIABLES
        assert f"cannot write the cache {file}" in app.said
    revoke_token(app.service)
    app.refusal("--cache", app.token_file, status=3)
    assert app.token_file.read_text() == app.service.token


@pytest.mark.parametrize(
    ("cause", "status"), [(revoke_token, 3), (revoke_permit, 3), (delete_path, 1)]
)
def test_a_refusal_ends_the_cache(app, cause, status):
    cause(app.service)
    ended = online(app, app.command_line("--cache", app.cache))
    assert (ended.returncode, ended.stdout) == (status, "")
    app.refusal(*offline(app), status=4)


def test_values_that_cannot_be_variables_leave_the_cache_as_it_was(app):
    app.service.set({"port": 81, "Port": 82})
    assert online(app, app.command_line("--cache", app.cache)).returncode == 1
    assert app.start(*offline(app)) == VARIABLES


def test_render_writes_lost_files_from_the_cache_until_a_refusal(app):
    read_live(app, app.render)
    app.file.unlink()
    shutil.rmtree(app.state)
    assert USED in app.render(*offline(app), "--no-reload")
    assert app.text() == "80"
    revoke_token(app.service)
    assert online(app, [*app.argv, "--cache", app.cache]).returncode == 3
    app.render(*offline(app), status=4)


def test_render_keeps_files_that_are_newer_than_the_cache(app):
    app.service.set({"port": 81})
    app.render()
    for flags in ([], ["--no-reload"], ["--force"]):
        assert "newer than the cache" in app.render(*offline(app), *flags)
    with app.watch(*offline(app)) as watcher:
        watcher.wait_for_log("newer than the cache")
    assert (app.text(), app.reloads()) == ("81", ["81"])
    app.file.unlink()
    app.render(*offline(app))
    assert app.text() == "80"
    app.render()
    assert app.text() == "81"


@pytest.mark.parametrize("command", ["check", "verify"])
def test_values_that_have_failed_do_not_spoil_a_start_from_the_cache(app, command):
    file = "{staged}" if command == "check" else str(app.file)
    app.write_template("{{ VALUE.port }}", **{command: ["grep", "80", file]})
    read_live(app, app.render)
    app.service.set({"port": "bad"})
    assert online(app, [*app.argv, "--cache", app.cache]).returncode == 1
    app.render(*offline(app), "--no-reload")
    # A reboot empties /run.
    app.file.unlink()
    app.render(*offline(app), "--no-reload")
    assert app.text() == "80"


@pytest.mark.long
def test_a_watcher_starts_from_the_cache_and_keeps_it_up_to_date(cluster, app):
    app.service.set({"port": "newer"})
    with contextlib.ExitStack() as stack:
        with frozen(cluster.nodes):
            watcher = stack.enter_context(app.watch("--cache", app.cache))
            watcher.wait_until("the cached value", lambda: app.reloads() == ["80"])
        watcher.wait_until("the newer value", lambda: app.text() == "newer")
        watcher.wait_until("a newer cache", lambda: "newer" in app.cache.read_text())
        revoke_token(app.service)
        watcher.wait_until("no cache", lambda: not app.cache.exists())
    assert app.text() == "newer"


@pytest.mark.long
def test_a_watcher_caches_no_failed_value_and_starts_with_an_edited_template(app):
    app.write_template("{{ VALUE.port }}", check=["grep", "80", "{staged}"])
    with app.watch("--cache", app.cache) as watcher:
        watcher.wait_until("the file", app.reloads)
        app.service.set({"port": "bad"})
        watcher.wait_for_log("`check` ended")
    app.file.unlink()
    app.write_template("port {{ VALUE.port }}")
    with app.watch(*offline(app)) as watcher:
        watcher.wait_until("the cached value", lambda: app.text() == "port 80")


@pytest.mark.long
def test_the_cache_does_not_end_the_hold_after_a_restore(cluster, app, tiebeamd):
    restore = back_up(cluster, tiebeamd)
    app.service.set({"port": 81})
    read_live(app, app.render)
    restore()
    token = cluster.output("token_create", username=app.service.name, name="again")["token"]
    app.token_file.write_text(token)
    assert "held" in online(app, [*app.argv, "--cache", app.cache]).stderr
    app.file.unlink()
    app.render(*offline(app), "--no-reload")
    assert "held" in app.render(status=1)
    assert app.text() == "81"


@pytest.fixture(scope="module")
def three(make_module_cluster):
    return make_module_cluster(3)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize(("fault", "count"), [(killed, 3), (frozen, 3), (killed, 2)])
def test_a_start_takes_5_s_without_the_cluster_and_ends_with_the_token(
    three, tmp_path, fault, count
):
    app = cached_application(three, tmp_path)
    with fault(three.nodes[:count]):
        for run in (app.start, app.render):
            began = time.monotonic()
            run("--cache", app.cache)
            took = time.monotonic() - began
            print(f"{count} of 3 {fault.__name__}: {run.__name__} took {took:.2f} s")
            assert took < time_limit(5)
    assert USED in app.said and app.text() == "80"
    for node in three.nodes:
        node.wait_ready()
    revoke_token(app.service)
    ended = online(app, app.command_line("--cache", app.cache))
    print(f"{app.said}revoked: status {ended.returncode}, {ended.stderr}")
    assert (ended.returncode, ended.stdout) == (3, "")
    app.refusal(*offline(app), status=4)


@pytest.mark.long
@pytest.mark.timed
def test_one_frozen_follower_is_no_reason_for_the_cache(three, tmp_path):
    app, master = cached_application(three, tmp_path), three.master()
    mark_secret(three, f"{app.service.path}/password")
    app.service.set({"port": 81, "password": "sesame"})
    nodes = sorted(three.nodes, key=lambda node: node is master)
    app.environment["TIEBEAM_URL"] = ",".join(node.url for node in nodes)
    with frozen(nodes[:1]):
        # Each start begins at a random node.
        for _ in range(10):
            began = time.monotonic()
            assert read_live(app, app.start)["PORT"] == "81"
            took = time.monotonic() - began
            print(f"one frozen follower: a read took {took:.2f} s")
            assert took < time_limit(3)
