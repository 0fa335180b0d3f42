"""`tiebeam render` keeps files up to date on a server that is not a node."""

import contextlib
import itertools
import json
import os
import signal
import socket

import pytest

from lab import small_disks
from lab.cluster import lacking, need, own_address, wait_for
from lab.releases import daemon_of, last_release_and
from lab.render import Server, mark_secret
from lab.watchers import Service

SECRET = "Zq7-lantern-Xv2"
BOTH = ("a.conf", "b.conf")
# Holds a command while the file `hold` exists.
GATE = "touch reached; timeout 90 sh -c 'while [ -e hold ]; do sleep 0.02; done'"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def server(cluster, tmp_path):
    """It has rendered and loaded `one`."""
    server = Server(Service(cluster, reveal=True), tmp_path)
    server.service.set("one")
    assert f"\nchanged: {server.file}" in server.render()
    return server


@pytest.fixture
def root():
    if os.geteuid():
        lacking("root")


def change(server, watcher, value):
    """Returns after the step's end, so that no process outlives the test."""
    watcher.wait_for_log("changed:")
    steps = watcher.log().count("changed:")
    server.service.set(value)
    watcher.wait_for_log("changed:", steps + 1)


def set_secret(server):
    mark_secret(server.service.cluster, server.service.path)
    server.service.set(SECRET)


def assert_untouched(server):
    assert (server.text(), server.reloads()) == ("one", ["one"])


def test_equal_files_run_no_command(server):
    server.write_template(check=["false"], verify=["false"])
    assert server.render() == f"unchanged: {server.file}\n"
    assert json.loads(server.render("--json"))["result"] == "unchanged"
    assert_untouched(server)


def test_a_template_for_nodes_gets_the_name_of_the_host(server):
    (server.folder / "text.j2").write_text("{{ node.name }}")
    files = {f"{server.folder}/{{node}}": {"source": "text.j2"}}
    server.write_template(files=files, name="web", nodes="role=web", batch=2, auto=False)
    server.render()
    assert server.text(socket.gethostname()) == socket.gethostname()


def test_a_host_reads_its_own_path_and_local_values(server):
    server.service.set({socket.gethostname(): "own", "web7": "named"})
    text = "{{ VALUE[node.name] | default(1) }} {{ node.net.ip }}"
    server.write_template(text, reads=[server.service.path + "/{node}"])
    server.render("--var", "net.ip=a=b")
    server.render("--var", "net.ip=007", TIEBEAM_RENDER_VARS="name=web7 net.ip=1")
    assert server.reloads() == ["one", "own a=b", "named 007"]
    for variable in ["rack", "=7", "name.first=a", "name="]:
        assert "--var" in server.render("--var", variable, status=2)


def test_a_command_gets_neither_values_nor_the_login(server):
    server.write_template(check=["env"], reload=["echo", "{{ app }}"])
    server.service.set("{{ 6 * 7 }}")
    printed = server.render()
    assert "PATH=" in printed
    assert "TIEBEAM" not in printed
    assert "{{ app }}" in printed
    assert server.text() == "{{ 6 * 7 }}"


def test_a_dry_run_only_prints_the_whole_diff(server):
    server.write_template("{{ VALUE * 4000 }}", BOTH)
    server.service.set("two\n")
    lines = server.render("--dry-run").splitlines()
    assert (lines.count("-one"), lines.count("+two")) == (1, 8000)
    assert_untouched(server)


def test_no_reload_runs_only_the_check(server):
    server.write_template(check=["grep", "two", "{staged}"], verify=["false"])
    for value, status in [("two", 0), ("bad", 1)]:
        server.service.set(value)
        server.render("--no-reload", status=status)
    assert (server.text(), server.reloads()) == ("two", ["one"])


def test_a_failed_command_restores_the_files(server):
    server.write_template(names=BOTH, verify=server.shell("! grep bad a.conf"))
    server.service.set("bad")
    assert "`verify` ended with exit status 1" in server.render(status=1)
    assert list(server.folder.glob("*.conf*")) == [server.file]
    assert (server.text(), server.reloads()) == ("one", ["one", "badbad", "one"])


def test_a_bad_template_keeps_the_file_and_names_the_cause(server):
    (server.folder / "link").symlink_to(server.file)
    for spec, status, cause in [
        ({"text": "\n{% if %}"}, 2, "a.conf: line 2"),
        ({"text": "\n{{ VALUE.absent }}"}, 1, "a.conf: line 2: undefined"),
        ({"relaod": ["true"]}, 2, "relaod"),
        ({"reload": "nginx -s reload"}, 2, "`reload` must be a list"),
        ({"check": ["no-such-program"]}, 1, "no-such-program"),
        ({"reload": ["cat", "{staged}"]}, 2, "{staged}"),
        ({"reads": ["users"]}, 2, "users"),
        ({"reads": ["app/other"]}, 3, "app/other"),
        ({"timeout_s": 0}, 2, "from 1 to 600"),
        ({"timeout_s": 601}, 2, "from 1 to 600"),
        ({"files": {}}, 2, "`files`"),
        ({"files": {"a.conf": {"text": ""}}}, 2, "absolute"),
        ({"file": {"mode": "0999"}}, 2, "`mode`"),
        ({"file": {"owner": "no-such-user"}}, 2, "no-such-user"),
        ({"names": ["a.conf", "absent/b.conf"]}, 1, "absent/b.conf"),
        ({"names": ["a.conf", "link"]}, 1, "it is a link"),
    ]:
        server.write_template(**{"text": "two"} | spec)
        assert cause in server.render(status=status)
        assert_untouched(server)


def test_a_refused_token_or_an_absent_cluster_keeps_the_file(server, cluster):
    server.service.set("two")
    host = own_address()
    assert host in server.render("--retry-for=0", status=4, TIEBEAM_URL=f"https://{host}:20003")
    cluster.output("token_revoke", username=server.service.name, name="web")
    assert "token" in server.render(status=3)
    assert_untouched(server)


def test_an_edited_file_needs_force_and_a_lost_one_comes_back(server):
    server.file.write_text("edited")
    assert "--force" in server.render(status=1)
    server.render("--force")
    assert [copy.read_text() for copy in server.state.glob("replaced-files/*")] == ["edited"]
    server.file.unlink()
    server.render()
    assert server.reloads() == ["one"] * 3


def test_a_file_keeps_its_owner_and_mode(server, root):
    file = server.folder / "b.conf"
    file.touch(0o400)
    os.chown(file, 1, 2)
    server.write_template(names=BOTH)
    server.render("--force")
    assert (file.stat().st_uid, file.stat().st_gid, file.stat().st_mode & 0o777) == (1, 2, 0o400)
    assert file.read_text() == "one"


def test_the_user_of_a_command_does_not_get_the_log(server, root):
    server.write_template(user="nobody", reload=["id", "-un"])
    with server.watch() as watcher:
        change(server, watcher, "two")
    assert "\nnobody\n" in watcher.log()
    assert watcher.log_file.owner() == "root"


def test_a_mounted_file_stays_and_the_error_names_the_mount(server, root):
    server.service.set("two")
    mount = server.shell('mount --bind a.conf a.conf && exec "$0" "$@"')
    printed = server.render(status=1, launcher=[need("unshare"), "--mount", *mount])
    assert "mount" in printed.replace(str(server.folder), "")
    assert_untouched(server)


def test_a_kill_leaves_whole_files_and_the_next_start_reloads(server):
    server.write_template(names=BOTH)
    server.render()
    server.service.set("two")
    assert "SIGKILL" in server.render(status=1, TIEBEAM_CRASH_AT="render.renamed")
    assert [server.text(name) for name in BOTH] == ["two", "one"]
    server.render()
    assert server.reloads()[2:] == ["twotwo"]
    assert not list(server.folder.glob("*tiebeam-new*"))


@pytest.mark.parametrize("death", [signal.SIGKILL, signal.SIGTERM])
def test_a_step_outlives_its_watcher_and_takes_back_a_bad_value(server, death):
    server.write_template(verify=server.shell(f"{GATE}; ! grep bad a.conf"))
    server.service.set("bad")
    (server.folder / "hold").touch()
    with server.watch() as watcher:
        watcher.wait_until("`verify` runs", (server.folder / "reached").exists)
        watcher.process.send_signal(death)
        wait_for("the watcher ends", lambda: watcher.process.poll() is not None)
    (server.folder / "hold").unlink()
    server.service.set("two")
    server.render()
    assert server.reloads() == ["one", "bad", "one", "two"]


def test_a_change_during_a_step_is_not_lost(server):
    server.write_template(verify=server.shell(GATE))
    server.service.set("two")
    (server.folder / "hold").touch()
    with server.watch() as watcher:
        watcher.wait_until("`verify` runs", (server.folder / "reached").exists)
        server.service.set("three")
        (server.folder / "hold").unlink()
        watcher.wait_for_log("changed:", 2)
    assert server.reloads() == ["one", "two", "three"]


def test_a_deleted_value_keeps_the_file_until_it_is_back(server, cluster):
    with server.watch() as watcher:
        watcher.wait_for_log("unchanged:")
        cluster.client.config_delete(server.service.parent)
        watcher.wait_for_log(f"nothing at {server.service.path}")
        assert_untouched(server)
        change(server, watcher, "two")
    assert server.reloads() == ["one", "two"]


def test_each_of_several_paths_is_watched(server):
    reads = [f"{server.service.path}/{key}" for key in "ab"]
    server.write_template("{{ VALUE.a }}{{ VALUE.b | default('-') }}", reads=reads)
    server.service.set({"a": 1})
    with server.watch() as watcher:
        for value in [{"a": 2}, {"a": 2, "b": 0.5}, {"a": 3, "b": 3}]:
            change(server, watcher, value)
    assert server.reloads() == ["one", "1-", "2-", "20.5", "33"]


def test_a_service_that_reload_starts_does_not_hold_the_watcher(server):
    server.write_template(reload=server.shell("sleep 200 & echo $! >>services"))
    try:
        with server.watch() as watcher:
            change(server, watcher, "two")
            set_secret(server)
            watcher.wait_for_log("changed:", 3)
    finally:
        for pid in server.text("services").split():
            os.kill(int(pid), signal.SIGKILL)


@pytest.mark.long
def test_a_failed_command_is_repeated_without_a_change(server):
    server.write_template(check=server.shell("! mkdir tried"))
    with server.watch() as watcher:
        change(server, watcher, "two")
    assert watcher.log().count("error:") == 1
    assert server.reloads() == ["one", "two"]


@pytest.mark.parametrize("flag", ["--settle", "--splay"])
def test_a_delay_spares_the_start(server, flag):
    server.service.set("two")
    with server.watch(flag, "24h") as watcher:
        watcher.wait_for_log("changed:")
    assert server.reloads() == ["one", "two"]


@pytest.mark.long
def test_settle_takes_a_burst_together(server):
    with server.watch("--settle", "10s") as watcher:
        watcher.wait_for_log("unchanged:")
        for number in range(20):
            server.service.set(number)
        watcher.wait_for_log("changed:", 2)
    assert server.reloads() == ["one", "19"]


@pytest.mark.long
def test_values_that_never_settle_are_rendered(server):
    numbers = itertools.count()

    def change_and_look():
        server.service.set(next(numbers))
        return len(server.reloads()) > 1

    with server.watch("--settle", "1s") as watcher:
        watcher.wait_for_log("unchanged:")
        watcher.wait_until("a reload", change_and_look)
        server.service.set("last")
        watcher.wait_until("the last value", lambda: server.reloads()[-1] == "last")
    assert server.render().startswith("unchanged:")


def test_only_a_secret_needs_the_right_to_reveal(cluster, tmp_path):
    server = Server(Service(cluster), tmp_path)
    server.service.set("one")
    server.render()
    set_secret(server)
    assert "reveal: true" in server.render(status=3)
    assert_untouched(server)


def test_a_reveal_is_recorded_only_when_the_secret_has_changed(server, cluster):
    server.write_template("{{ VALUE.port }} {{ VALUE.all['a/b'][0] }}")
    secrets = {"additionalProperties": {"secret": True}}
    mark_secret(cluster, server.service.path, {"properties": {"all": secrets}})
    server.service.set({"port": 1, "all": {"a/b": ["old"]}})
    with server.watch() as watcher:
        watcher.wait_for_log("changed:")
        changes = [("port", 2), ("port", 3), ("all", {"a/b": ["new"]})]
        for steps, (key, value) in enumerate(changes, 2):
            cluster.client.config_set(f"{server.service.path}/{key}", value)
            watcher.wait_for_log("changed:", steps)
    assert server.reloads()[1:] == ["1 old", "2 old", "3 old", "3 new"]

    def records():
        return [it.get("audit") for it in cluster.client.history(user=server.service.name)]

    wait_for("the records", lambda: records().count("secret_read") >= 2)
    assert records().count("secret_read") == 2
    assert not list(cluster.client.job_history(user=server.service.name))


def test_no_secret_is_printed(server):
    set_secret(server)
    server.write_template(check=server.shell("cat a.conf; cat a.conf >&2; false"))
    printed = server.render("--dry-run") + server.render("--dry-run", "--json")
    printed += server.render(status=1)
    assert [log.read_text() for log in server.state.glob("template-output/*")] == [2 * SECRET]
    server.write_template(file={"mode": "0644"})
    printed += server.render(status=1)
    server.write_template(check=server.shell("cat a.conf"))
    printed += server.render("--json")
    assert (server.text(), server.file.stat().st_mode & 0o777) == (SECRET, 0o600)
    assert server.state.stat().st_mode & 0o777 == 0o700
    server.write_template("plain")
    printed += server.render("--dry-run")
    server.write_template("plain", ["b.conf"], name="other", check=server.shell("cat a.conf"))
    printed += server.render()
    assert SECRET not in printed
    assert server.service.token not in printed


def test_no_error_of_a_text_quotes_a_secret(server):
    set_secret(server)
    for expression in [
        "VALUE + 1",
        "{}[VALUE]",
        "VALUE.absent",
        "VALUE | float",
        "[1] | map(VALUE) | list",
        "'a' | regex_replace('(' ~ VALUE, '')",
    ]:
        server.write_template(f"{{{{ {expression} }}}}")
        assert SECRET not in server.render(status=1)


def test_an_unchanged_run_needs_no_free_space(server):
    with contextlib.ExitStack() as stack:
        small_disks.mount(stack, server.state, 1)
        server.render()
        with pytest.raises(OSError, match="No space"):
            (server.state / "filler").write_bytes(bytes(2 << 20))
        server.service.cluster.client.config_set(f"{server.service.parent}/other", 1)
        assert server.render() == server.render("--no-reload") == f"unchanged: {server.file}\n"


def test_while_the_service_is_down_only_files_that_have_worked_stay(server):
    for value in ["never loaded", "two"]:
        server.service.set(value)
        server.render("--no-reload")
    server.write_template(reload=["false"])
    server.service.set("never loaded")
    assert "--no-reload" in server.render("--force", status=1)
    assert server.text() == "two"
    server.service.set("one")
    assert "Start the service" in server.render(status=1)
    assert server.text() == "one"
    server.write_template()
    server.render()
    assert server.reloads() == ["one", "one"]


def test_a_command_has_the_time_that_the_template_gives(server):
    server.write_template("two", check=["sleep", "30"], timeout_s=1)
    assert "`check` did not end within 1 s" in server.render(status=1)
    assert_untouched(server)


def test_a_value_that_has_failed_twice_waits_for_a_person_or_a_change(server):
    server.write_template(verify=server.shell("! grep bad a.conf"))
    server.service.set("bad")
    server.give_up()
    with server.watch() as watcher:
        watcher.wait_for_log("until a value changes")
        assert "warning:" in server.render("--no-reload")
        assert (server.text(), server.reloads().count("bad")) == ("one", 2)
        watcher.process.send_signal(signal.SIGHUP)
        watcher.wait_for_log("the old files are in place")
        server.render(status=1)
        server.service.set("two")
        watcher.wait_for_log("changed:")
    assert server.reloads() == ["one", *["bad", "one"] * 4, "two"]


def test_a_watcher_takes_an_edited_template_unless_it_is_bad(server):
    with server.watch() as watcher:
        watcher.wait_for_log("unchanged:")
        server.write_template("by hand {{ VALUE }}")
        server.render()
        change(server, watcher, "two")
        server.write_template("{% if %}")
        assert "line 1" in server.render("--validate", status=2)
        watcher.process.send_signal(signal.SIGHUP)
        watcher.wait_for_log("line 1")
        change(server, watcher, "three")
        server.write_template("reloaded")
        assert server.render("--validate", TIEBEAM_TOKEN_FILE="/absent") == ""
        watcher.process.send_signal(signal.SIGHUP)
        watcher.wait_for_log("changed:", 4)
    assert server.reloads()[1:] == ["by hand one", "by hand two", "by hand three", "reloaded"]


@pytest.mark.long
@pytest.mark.released
@pytest.mark.parametrize(
    "release", last_release_and("TIEBEAM_C3DD9765", "TIEBEAM_F9A292D6", "TIEBEAM_6808C253")
)
def test_a_release_and_this_build_share_a_state_directory(cluster, tmp_path, release):
    daemon = daemon_of(release)
    server = Server(Service(cluster), tmp_path)
    older, newer = daemon.with_name("tiebeam"), server.argv[0]

    def render(client, value, **options):
        server.argv[0] = client
        server.service.set(value)
        return server.render(**options)

    server.write_template(verify=server.shell("! grep bad a.conf"))
    render(older, "one")
    assert render(newer, "one").startswith("unchanged:")
    render(newer, "two")
    server.write_template(verify=server.shell("kill -9 $PPID"))
    assert "SIGKILL" in render(older, "bad", status=1)
    server.write_template(verify=server.shell("! grep bad a.conf"))
    assert "the old files are in place" in render(newer, "bad", status=1)
    assert server.reloads() == ["one", "two", "bad", "bad", "two"]
