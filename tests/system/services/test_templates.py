"""Rollouts through kills, cancels and a firewall; their secrets; and what a node refuses."""

import contextlib
import re
import secrets
import stat
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import Cluster, need, program, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import printed_by
from lab.network import private_network
from lab.nginx import allow_templates, last_rollout, results, rollout_after
from lab.templates import HELD_TIMEOUT_S, holding

LONG_POINTS = ["recorded", "staged", "checked", "reloaded"]
POINTS = ["renamed", "finished", *(pytest.param(it, marks=pytest.mark.long) for it in LONG_POINTS)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("c"), 3)
    for node in cluster.nodes:
        allow_templates(node)
    with cluster:
        yield cluster


def set_pair(cluster, name, text="{{ app.value }}", **more):
    """A template with two files, whose `reload` copies them to the file `NAME.loaded`."""
    base = f"{cluster.folder}/{{node}}/etc/{name}"
    files = {f"{base}.{ending}": {"text": text} for ending in "ab"}
    reload = ["/bin/sh", "-c", f"cat {base}.a {base}.b >{base}.loaded"]
    spec = {"name": name, "files": files, "reads": ["app"], "reload": reload, "auto": False}
    cluster.output("template_set", spec | more)


def content(node, name):
    return (node.folder / "etc" / name).read_text()


def apply(cluster, name, value, **params):
    cluster.client.config_set("app/value", value)
    return cluster.exec("template_apply", name=name, **params)


@pytest.mark.parametrize("point", POINTS)
def test_a_kill_leaves_whole_files_and_the_reload_follows(cluster, point):
    node = cluster.nodes[2]
    set_pair(cluster, point, nodes=node.name)
    apply(cluster, point, "old").check()
    node.environment["TIEBEAM_CRASH_AT"] = f"render.{point}"
    node.restart()
    killed = apply(cluster, point, "new")
    after_kill = [content(node, f"{point}.{ending}") for ending in ("a", "b", "loaded")]
    del node.environment["TIEBEAM_CRASH_AT"]
    node.restart()
    commands = cluster.client.info(killed.job_id)["commands"]
    assert [command["status"] for command in commands if command["name"] == "install-n13"] == [-9]
    first, second, loaded = after_kill
    assert first == second == ("new" if killed.ok else "old") and loaded == first + second
    apply(cluster, point, "new").check()
    print(f"render.{point}: {killed.name} {after_kill}; then {content(node, point + '.loaded')}")
    assert content(node, f"{point}.loaded") == "newnew"
    assert not list((node.folder / "etc").glob(".*"))


@contextlib.contextmanager
def held_rollout(cluster, name):
    """Yields the id of a rollout that has changed n11, and waits in `check` on n12."""
    gate, mark = cluster.folder / f"{name}.gate", cluster.folder / f"{name}.mark"
    script = f"[ {{node}} != n12 ] || while [ -e {gate} ]; do touch {mark}; sleep 0.05; done"
    set_pair(cluster, name, check=["/bin/sh", "-c", script], timeout_s=HELD_TIMEOUT_S)
    apply(cluster, name, "old").check()
    cluster.client.config_set("app/value", "new")
    with holding(gate):
        job = cluster.start("template_apply", name=name)
        wait_for("n12 is in its check", mark.exists)
        yield job


def test_a_power_cut_between_rename_and_reload_is_followed_by_the_reload(cluster):
    node = cluster.nodes[1]
    cluster.output("master_change", nids=node.id)
    with held_rollout(cluster, "power") as job:
        node.kill9()
        node.kill_commands()
        assert (content(node, "power.a"), content(node, "power.loaded")) == ("new", "oldold")
    node.start()
    assert results(cluster.result(job).check()) == ["changed"] * 3
    assert [content(each, "power.loaded") for each in cluster.nodes] == ["newnew"] * 3
    assert not cluster.output("lock_list")


def test_a_cancel_restores_every_node(cluster):
    with held_rollout(cluster, "cancel") as job:
        cluster.client.cancel(job)
        ended = cluster.result(job)
    assert (ended.name, results(ended)) == ("CANCELLED", ["restored", "failed", "not_run"])
    for node in cluster.nodes:
        assert (content(node, "cancel.a"), content(node, "cancel.loaded")) == ("old", "oldold")


def test_a_process_that_the_reload_starts_stays(cluster):
    """The service forks all the time, so it has new children while it is detached."""
    gate, mark = cluster.folder / "service.gate", cluster.folder / "service.mark"
    loop = f"until [ -e {gate} ]; do sleep 0.3 & sleep 0.001; done; touch {mark}"
    reload = f"timeout 90 sh -ec '{loop}' >/dev/null 2>&1 & sleep 0.1"
    set_pair(cluster, "stay", nodes=11, reload=["/bin/sh", "-c", reload])
    for value in "xyz":
        apply(cluster, "stay", value).check()
        gate.touch()
        wait_for("the service is there", mark.exists)
        gate.unlink()
        mark.unlink()


def test_a_dry_run_shows_the_diff_and_writes_nothing(cluster):
    set_pair(cluster, "dry", "{{ app.value }} on {{ node.name }}\n")
    apply(cluster, "dry", "old").check()
    cluster.client.config_set("app/value", "new")
    planned = cluster.client.exec("template_apply", {"name": "dry"}, dry_run=True)
    assert "-old on n12\n+new on n12\n" in planned.output["12"]["diff"]
    assert content(cluster.nodes[1], "dry.a") == "old on n12\n"


def test_a_long_diff_names_each_file_and_its_cut(cluster):
    set_pair(cluster, "long", "{{ app.value * 4000 }}", nodes=11)
    cluster.client.config_set("app/value", "backend\n")
    planned = cluster.client.exec("template_apply", {"name": "long"}, dry_run=True)
    diff = planned.output["11"]["diff"]
    cuts = re.findall(r"^\+backend\n… (\d+) more lines .*/(long\.[ab]) ", diff, re.M)
    assert [name for _, name in cuts] == ["long.a", "long.b"]
    # A new file has one more line, with its owner and mode.
    assert diff.count("+backend\n") + sum(int(count) for count, _ in cuts) == 2 * 4001


def test_an_undo_reaches_the_files_of_a_service_that_is_down(cluster):
    down = cluster.nodes[1].folder / "down"
    set_pair(cluster, "down", reload=["/bin/sh", "-c", f"! [ -e {cluster.folder}/{{node}}/down ]"])
    for value in ["good", "bad"]:
        apply(cluster, "down", value).check()
    down.touch()
    assert "reload-or-restart" in apply(cluster, "down", "new", force=True).description
    assert [content(node, "down.a") for node in cluster.nodes] == ["bad"] * 3
    for first in ["changed", "unchanged"]:
        assert results(apply(cluster, "down", "good")) == [first, "failed", "not_run"]
        assert [content(node, "down.a") for node in cluster.nodes] == ["good", "good", "bad"]
    down.unlink()
    assert results(apply(cluster, "down", "good")) == ["unchanged", "changed", "changed"]


def test_a_command_has_the_time_that_the_template_gives(cluster):
    set_pair(cluster, "slow", nodes=11, check=["/bin/sh", "-c", "sleep 30"], timeout_s=1)
    assert "`check` did not end within 1 s" in apply(cluster, "slow", "x").description


def test_the_name_of_the_node_in_reads_is_refused(cluster):
    files = {f"{cluster.folder}/{{node}}/etc/own": {"text": "x"}}
    spec = {"name": "own", "files": files, "reads": ["app/hosts/{node}"], "auto": False}
    with pytest.raises(tiebeam.RpcError, match="reads.*not replaced"):
        cluster.exec("template_set", spec)
    with pytest.raises(tiebeam.RpcError, match="reload.*only in `check`"):
        cluster.exec("template_set", spec | {"reads": [], "reload": ["/bin/cat", "{staged}"]})


ROLE = """home: /srv/shop
port: 80
logs: "{{ home }}/log"
sites: [{root: "{{ logs }}/a"}, "{{"]
"""


def test_an_import_warns_of_each_variable_that_refers_to_another(cluster, tmp_path):
    (tmp_path / "main.yml").write_text(ROLE)
    ended = cluster.cli("config", "import", tmp_path / "main.yml", "--path", "app/role", "--yes")
    assert re.findall(r"warning: (\S+)", ended.stderr) == ["app/role/logs", "app/role/sites/0/root"]
    assert cluster.client.config_get("app/role/logs") == "{{ home }}/log"


@pytest.mark.long
def test_the_manual_resolves_the_variables_of_a_role(cluster, tmp_path):
    (tmp_path / "defaults").mkdir()
    (tmp_path / "defaults/main.yml").write_text(ROLE.replace(', "{{"', ""))
    page = (CHECKOUT / "daemon/docs/jinja.md").read_text()
    script = re.search(r"```sh\n(ansible .*?)\n```", page, re.S)[1] + " --yes"
    search = f"{program('tiebeam').parent}:{Path(need('ansible')).parent}:/usr/bin:/bin"
    environment = cluster.cli_environment() | {"PATH": search, "LC_ALL": "C.UTF-8"}
    environment["ANSIBLE_REMOTE_TEMP"] = str(tmp_path)
    printed_by("sh", "-ec", script, env=environment, cwd=tmp_path, input="")
    resolved = {"logs": "/srv/shop/log", "sites": [{"root": "/srv/shop/log/a"}]}
    assert (
        cluster.client.config_get("app/postgresql") == {"home": "/srv/shop", "port": 80} | resolved
    )


def test_a_secret_reaches_only_its_file(cluster):
    secret, node = secrets.token_hex(12), cluster.nodes[0]
    cluster.output("config_schema_set", path="app/key", schema={"secret": True})
    cluster.client.config_set("app/key", secret)
    path = node.folder / "etc/key"
    spec = {"name": "key", "reads": ["app/key"], "nodes": 11, "auto": False}
    spec["check"] = ["/bin/sh", "-c", 'cat "$0"', "{staged}"]
    cluster.output(
        "template_set", spec, files={str(path): {"text": "{{ app.key }}", "mode": "644"}}
    )
    assert "must not let others read" in cluster.exec("template_apply", name="key").description
    cluster.output("template_set", spec, files={str(path): {"text": "{{ app.key }}"}})
    planned = cluster.client.exec("template_apply", {"name": "key"}, dry_run=True)
    assert "not for others to read" in planned.output["11"]["diff"]
    job = cluster.exec("template_apply", name="key").check().job_id
    assert (path.read_text(), stat.S_IMODE(path.stat().st_mode)) == (secret, 0o600)
    assert cluster.client.info(job)["commands"][-1]["output"] == "-- check\n"
    holders = []
    for found in cluster.folder.rglob("*"):
        with contextlib.suppress(OSError):
            holders += [found] if secret.encode() in found.read_bytes() else []
    assert holders == [path]


def test_a_node_refuses_what_it_does_not_allow(cluster):
    node = cluster.nodes[0]
    etc = node.folder / "etc"
    (etc / "link").symlink_to(node.folder)
    (etc / "foreign").write_text("by hand")
    (etc / "alias").symlink_to(etc / "foreign")
    for path, more, words in [
        (node.folder / "outside", {}, "files.allow"),
        (etc / "link/x", {}, "behind a link"),
        (etc / "absent/x", {}, "No such file"),
        (etc / "alias", {}, "a link"),
        (etc / "foreign", {}, "exists with other content"),
        (etc / "x", {"reload": ["/bin/true"]}, "exec.allow"),
        (etc / "x", {"reload": ["/bin/sh"], "user": "nobody"}, "exec.users"),
    ]:
        files = {str(path): {"text": "x"}}
        cluster.output("template_set", more, name="bad", files=files, nodes=11, auto=False)
        ended = cluster.exec("template_apply", name="bad")
        assert (ended.name, words in ended.description) == ("FAILED", True), ended
    assert (etc / "foreign").read_text() == "by hand" and not (etc / "x").exists()
    for params in [
        {"files": {str(etc / "x"): {"text": "taken"}}},
        {"files": {"relative": {"text": ""}}},
        {"files": {f"{etc}/../x": {"text": ""}}},
        {"files": {"/x": {"text": "", "mode": "rw"}}},
        {"files": {"/x": {"text": ""}}, "timeout_s": 601},
        {"files": {"/x": {"text": ""}}, "reads": ["credentials"]},
    ]:
        with pytest.raises(tiebeam.InvalidParameter):
            cluster.exec("template_set", params, name="other")


UNBOUNDED = {
    "list": "{{ range(99999) | list * 99999 | list }}",
    "text": "{{ 'x' * 90000000 }}",
    "expression": "{{ absent" + "+1" * 30_000 + " }}",
}


@pytest.mark.parametrize(
    "kind", ["list", "text", pytest.param("expression", marks=pytest.mark.long)]
)
def test_a_text_without_bounds_fails_the_job(cluster, kind):
    set_pair(cluster, "huge", UNBOUNDED[kind], nodes="n11")
    assert cluster.exec("template_apply", name="huge").name == "FAILED"


RULES = """table inet site {}
flush table inet site
table inet site {
    chain input {
        type filter hook input priority 0; policy {{ app.firewall.policy }};
    }
}
"""


@pytest.mark.long
def test_a_node_takes_back_a_firewall_rule_that_cuts_it_off(tmp_path):
    with private_network() as network:
        cluster = Cluster(tmp_path, 3)
        for node in cluster.nodes:
            network.attach(node)
            allow_templates(node, need("nft"))
        path = f"{tmp_path}/{{node}}/etc/site.nft"
        spec = {"name": "firewall", "reads": ["app/firewall"], "files": {path: {"text": RULES}}}
        spec |= {"check": [need("nft"), "-cf", "{staged}"], "reload": [need("nft"), "-f", path]}
        with cluster:
            cluster.client.config_set("app/firewall/policy", "accept")
            rollout_after(cluster, lambda: cluster.output("template_set", spec), "firewall").check()
            cluster.output("master_change", nids=12)
            client, first = cluster.client, cluster.nodes[0]
            cut_off = rollout_after(
                cluster, lambda: client.config_set("app/firewall/policy", "drop"), "firewall"
            )
            assert cut_off.name == "INDETERMINATE"
            wait_for("its report", lambda: last_rollout(cluster, "firewall")["outcome"] == "failed")
            rollout = cluster.result(last_rollout(cluster, "firewall")["job"])
            print(rollout.name, rollout.description, results(rollout))
            assert results(rollout) == ["failed", "not_run", "not_run"]
            assert "did not reach the other nodes" in rollout.description
            jobs = [client.info(each.job_id) for each in (cut_off, rollout)]
            commands = [command["name"] for job in jobs for command in job["commands"]]
            assert "restore-n11" not in commands and commands.count("install-n11") == 1
            assert "policy accept" in content(first, "site.nft")
            first.wait_ready()
