"""A plug-in's way from `plugin new` to its removal, and the examples in `etc/plugins`."""

import io
import json
import re
import ssl
import tarfile
import xmlrpc.client

import pytest
import tiebeam
from playwright.sync_api import expect

from lab import databases
from lab.browser import Profile, fill, launcher, preview_and_start
from lab.buckets import ADMIN, request
from lab.cluster import PASSWORD, need, wait_for
from lab.plugins import EXAMPLES, allow_plugins, install, write_plugin


@pytest.mark.parametrize(
    ("name", "language"), [("wiki", "sh"), pytest.param("blog", "python", marks=pytest.mark.long)]
)
def test_five_commands_lead_to_a_run_on_three_nodes(cluster, tmp_path, monkeypatch, name, language):
    monkeypatch.chdir(tmp_path)
    printed = []
    for line in [
        f"plugin new {name} --language {language}",
        f"plugin check {name}",
        f"plugin run {name} {name}_hello",
        f"plugin add {name}",
        f"exec {name}_hello who: ops",
    ]:
        printed.append(cluster.cli(*line.split()).stdout)
        print(f"$ tiebeam {line}\n{printed[-1]}", end="")
    assert printed[2].count("hello, world") == 1
    assert printed[4].count("hello, ops") == 3


def test_a_stock_xmlrpc_client_finds_and_runs_the_job(cluster):
    cluster.cli("plugin", "add", EXAMPLES / "disk")
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    url = f"https://admin:{PASSWORD}@{cluster.master().address}/"
    with xmlrpc.client.ServerProxy(url, context=tls, allow_none=True) as confd:
        jobs = [job for job in confd.job_list() if job.startswith("disk_")]
        help_text = str(confd.job_help("disk_largest"))
        ended = confd.job_exec("disk_largest", {"params": {"path": "/etc", "count": 1}})
    print(jobs, help_text, ended["result_name"], ended["result_output"], sep="\n")
    assert jobs == ["disk_free", "disk_largest"]
    assert "how many to show" in help_text
    sizes = [node["output"].split()[1:] for node in ended["result_output"].values()]
    assert sizes == [["/etc"]] * 3


@pytest.mark.long
def test_the_console_has_a_form(cluster):
    cluster.cli("plugin", "add", EXAMPLES / "disk")
    with launcher() as launch:
        profile = Profile(launch())
        page = profile.open(cluster.master(), "start/disk_largest")
        fill(page, path="/etc", count="1")
        page.keyboard.press("Enter")
        expect(page.locator("main")).to_contain_text(re.compile(r"\d[KM](\s|\\t)/etc"))
        cluster.cli("plugin", "add", EXAMPLES / "ports")
        page = profile.open(cluster.master(), "start/ports_assign", user=None)
        fill(page, service="by-form")
        preview_and_start(page)
        profile.close()
    assert cluster.client.config_get("app/ports/assigned/by-form") >= 30000


def test_a_lesser_group_gets_only_its_job(cluster):
    cluster.cli("plugin", "add", EXAMPLES / "disk")
    carol = cluster.user("carol", "monitor")
    assert "Mounted on" in carol.exec("disk_free", {"path": "/"}).output["12"]["output"]
    for job, params in [
        ("disk_largest", {"path": "/"}),
        ("plugin_remove", {"plugin_name": "disk"}),
    ]:
        with pytest.raises(tiebeam.Forbidden):
            carol.exec(job, params)
    with pytest.raises(tiebeam.InvalidParameter, match="path"):
        carol.exec("disk_free", {"path": "--sync"})


def test_a_modify_job_has_a_lock_a_dry_run_and_an_undo(cluster):
    cluster.cli("plugin", "add", EXAMPLES / "ports")
    planned = cluster.client.exec("ports_assign", {"service": "planned"}, dry_run=True)
    assert "planned" in str(planned.plan)
    jobs = [cluster.start("ports_assign", service=f"s{number}") for number in range(6)]
    assert len({cluster.result(job).check().output for job in jobs}) == 6
    released = cluster.exec("ports_release", service="s0").check()
    assert not {"planned", "s0"} & set(cluster.client.config_get("app/ports/assigned"))
    cluster.output("config_undo", revision=released.revision)
    assert "s0" in cluster.client.config_get("app/ports/assigned")
    assert "x has no port" in str(cluster.exec("ports_release", service="x").check().warnings)


def test_an_act_writes_only_to_its_folders_and_not_in_a_dry_run(cluster):
    folder = cluster.exchange / "site"
    folder.mkdir()
    folder.chmod(0o777)
    job = {"kind": "act", "writes": [str(folder)], "dry_run": True, "once": True}
    job |= {"script": 'touch "$1"', "run": ["touch", "{file}"]}
    install(cluster, "site", touch=job | {"params": [{"name": "file", "about": "a path"}]})
    inside = {"file": str(folder / "x")}
    assert not cluster.client.exec("site_touch", inside, dry_run=True, check=False).ok
    assert not cluster.exec("site_touch", file=str(cluster.exchange / "x")).ok
    assert not list(cluster.exchange.rglob("x"))
    cluster.output("site_touch", inside)
    assert (folder / "x").owner() == "nobody"


def test_a_schedule_runs_the_job_and_keeps_the_plugin(cluster):
    marker = cluster.exchange / "ticked"
    job = {"kind": "act", "writes": [str(cluster.exchange)], "script": f"touch {marker}"}
    install(cluster, "timer", tick=job)
    cluster.output("schedule_add", name="tick", job="timer_tick", cron="* * * * * *")
    wait_for("the schedule runs", marker.exists)
    assert cluster.exec("plugin_remove", plugin_name="timer").name == "DECLINED"
    cluster.output("schedule_remove", name="tick")
    cluster.output("plugin_remove", plugin_name="timer")
    assert "timer_tick" not in cluster.client.call("job_list", [])
    assert "timer_tick" in cluster.cli("history").stdout


def test_a_node_refuses_what_its_settings_do_not_allow(cluster):
    install(cluster, "local", hello={"script": "true"})
    node = cluster.nodes[2]
    node.settings["exec.plugins"] = "other"
    node.restart()
    ended = cluster.exec("local_hello")
    info = cluster.output("plugin_info", plugin_name="local")["nodes"]
    node.settings["exec.plugins"] = "*"
    node.restart()
    assert [one["result"] for one in ended.output.values()] == ["ok", "ok", "refused"]
    assert "exec.plugins" in ended.description
    assert [one["can_run"] for one in info.values()] == [True, True, False]


def test_a_bad_declaration_is_refused_with_its_line(cluster, tmp_path):
    folder = write_plugin(tmp_path, "bad", job={"script": "true"})
    good = "name: bad\nversion: '1'\njobs:\n  bad_job:\n    kind: read\n    summary: s\n"
    for more, words in [
        ("    run: [job]\n    timeout: 5\n", "line 8"),
        ("    run: [absent]\n", "line 7"),
        ("    run: [job, '{p}']\n    params: [{name: p, about: a, secret: true}]\n", "line 7"),
    ]:
        (folder / "plugin.yaml").write_text(good + more)
        ended = cluster.cli("plugin", "add", folder, check=False)
        assert (ended.returncode, words in ended.stderr) == (2, True), ended.stderr
    assert "bad" not in cluster.output("plugin_list")


def archive_with(name, **fields):
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        archive.add(EXAMPLES / "ports", ".")
        entry = tarfile.TarInfo(name)
        for key, value in fields.items():
            setattr(entry, key, value)
        archive.addfile(entry)
    return content.getvalue()


def test_a_bad_archive_fails_the_job(cluster):
    for content, words in [
        (archive_with("../x"), "no path within"),
        (archive_with("/etc/x"), "no path within"),
        (archive_with("x", type=tarfile.SYMTYPE, linkname="/etc"), "a link"),
        (archive_with("ports.py"), "twice"),
        (archive_with("ports.py/x"), "as a file and as a folder"),
        (archive_with("x" * 300), "255 bytes"),
        (archive_with("d/" * 200_000 + "x"), "3990 bytes"),
        (b"no archive" * 100, "no whole"),
    ]:
        request(cluster, cluster.master(), "PUT", "plugins/bad.tar", ADMIN, content=content)
        ended = cluster.exec("plugin_add", file="bad.tar")
        assert (ended.name, words in ended.description) == ("FAILED", True), ended


@pytest.mark.long
def test_the_example_for_a_database(tmp_path):
    need("psql")

    def prepare(site, _):
        allow_plugins(site.nodes[0], site.disks / "cache")

    with databases.open_site(tmp_path, 1, prepare=prepare) as site:
        database = site.create(redundancy=1, params=["autovacuum=off"])
        database.sql("insert into numbers select generate_series(1, 2000); delete from numbers")
        site.cluster.cli("plugin", "add", EXAMPLES / "vacuum")
        params = {"uri": database.uri, "password": PASSWORD}

        def planned():
            return site.cluster.client.exec("vacuum_tables", params, dry_run=True).output

        wait_for("the dead rows are counted", lambda: "2000" in json.dumps(planned()))
        assert site.cluster.output("vacuum_tables", params) == {"numbers": 2000}
        wait_for("the dead rows are gone", lambda: "numbers" not in json.dumps(planned()))
