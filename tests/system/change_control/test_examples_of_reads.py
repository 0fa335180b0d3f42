"""The outputs of reads that show a whole cluster, and of the jobs that need systemd.

Each test has a new node, so that no key comes from an earlier test. The other reads run beside the
examples of changes and actions, which make what they show.
"""

import os

import pytest

from change_control.examples import Examples
from lab.cluster import PATIENCE, Cluster, lacking, need, own_address
from lab.outputs import compare, holds
from lab.plugins import EXAMPLES, open_cluster
from lab.restore import back_up
from lab.servers import report
from lab.watchers import Service

IN_THE_FIRST_RECORD = 100
UNIT = "tiebeam-test-none"
# `restart` lasts until the test makes the file `gate`.
SYSTEMCTL = """#!/bin/sh
case $1 in
restart) until [ -e '{gate}' ]; do sleep 0.1; done ;;
list-units) echo '{unit}.service loaded active running A service' ;;
show) printf '%s\\n' Id={unit}.service LoadState=loaded ActiveState=active SubState=running \\
    MainPID=7 ExecMainStatus=0 UnitFileState=enabled StateChangeTimestamp=today NRestarts=0 ;;
esac
"""
JOURNALCTL = "#!/bin/sh\necho '2026-11-20T04:05:06+0000 n11 a[7]: started'\n"


@pytest.fixture
def cluster_with_systemd(tmp_path):
    """A node that finds stand-ins for systemd's programs, in a mount namespace of its own."""
    if os.geteuid():
        lacking("root, who may create mount namespaces")
    (tmp_path / "systemctl").write_text(SYSTEMCTL.format(gate=tmp_path / "gate", unit=UNIT))
    (tmp_path / "journalctl").write_text(JOURNALCTL)
    script = f"{need('mount')} -t tmpfs -o mode=755 programs /usr/local/sbin"
    script += ' && install "$0/systemctl" "$0/journalctl" /usr/local/sbin && exec "$@"'
    private = [need("unshare"), "--mount", "--propagation", "private"]
    cluster = Cluster(tmp_path, settings={"exec.enabled": True})
    cluster.nodes[0].launcher = [*private, "/bin/sh", "-c", script, tmp_path]
    with cluster:
        yield cluster


@holds("service_list", "service_state", "service_start", "service_restart", "service_stop")
@holds("log_collect", "lock_list")
def test_services_and_their_locks(cluster_with_systemd, tmp_path):
    cluster, unit = cluster_with_systemd, {"service": UNIT, "nodes": [11]}
    examples = Examples(cluster)
    examples.override("service_state", "service_start", "service_stop", **unit)
    examples.read("service_start", settle_s=0)
    examples.read_each("service_list service_state service_stop log_collect")
    restart = cluster.start("service_restart", unit, settle_s=0, timeout_s=PATIENCE)
    examples.read("lock_list", until=bool)
    (tmp_path / "gate").touch()
    compare("service_restart", cluster.result(restart).check().output)


@holds("cluster_info healthy", "node_info", "cert_info", "settings_list", "config_get")
@holds("history_checkpoint", "history_verify", "what_happened", "what_happened periods")
def test_a_node_and_its_history(make_cluster, tiebeamd):
    cluster = make_cluster()
    examples = Examples(cluster)
    examples.read("settings_list")
    examples.run("node_label", nid=11)
    examples.run("user_create", authorized_keys=["ssh-ed25519 AAAA alice"])
    cluster.client.config_set("app/port", 80, confirm_within_s=3600, reason="a trial")
    back_up(cluster, tiebeamd)
    examples.read("cluster_info healthy")
    examples.read_each("node_info config_get history_checkpoint history_verify")
    examples.read("what_happened", lambda it: it["rows"], about="app/port", details=True)
    examples.read("what_happened periods", lambda it: it["periods"], periods=True)
    # Only a rotation fills the lists of what an older cluster key protects.
    cluster.output("config_schema_set", path="app/password", schema={"secret": True})
    cluster.client.config_set("app/password", "a secret")
    cluster.output("token_create", name="ci")
    cluster.output("cluster_key_rotate")
    examples.read("cert_info")


@holds("plugin_info allowed", "history_verify corrupt")
def test_an_allowed_plugin_and_a_corrupt_history(tmp_path):
    with open_cluster(tmp_path, 1) as cluster:
        examples = Examples(cluster)
        cluster.cli("plugin", "add", EXAMPLES / "disk")
        examples.read("plugin_info allowed", lambda it: it["nodes"]["11"]["can_run"])
        # The job waits until the records are on disk.
        examples.run("history_verify")
        with min(cluster.nodes[0].data.glob("history/*.seg")).open("r+b") as segment:
            segment.seek(IN_THE_FIRST_RECORD)
            segment.write(b"corrupt")
        examples.read("history_verify corrupt")


@holds("cluster_export", "cluster_apply permits", "feed_list", "permit_issue paths")
@holds("schedule_list", "schedule_times", "template_list", "template_wait")
@holds("template_servers", "template_servers coverage")
def test_each_section_of_a_definition(make_cluster, tmp_path):
    cluster = make_cluster(settings={"files.allow": tmp_path})
    examples = Examples(cluster)
    for job in ("general_settings", "group_create", "user_create", "config_set", "feed_set"):
        examples.run(job)
    for job in ("config_schema_set", "credential_set", "device_define"):
        examples.run(job)
    examples.run("device_define", what="program", name="ib", **{"as": {"argv": ["/bin/true"]}})
    advice = {"when": {"state": "off"}, "say": "Ask the lab."}
    examples.run("device_define", what="advice", name="off", **{"as": advice})
    examples.run("device_set", address=own_address())
    permit = {"to": "alice", "may": ["config_set"], "paths": ["app/web"], "bytes_max": 4096}
    compare("permit_issue paths", cluster.output("permit_issue", permit))
    definition = {"permits": [permit | {"paths": ["app/shop"]}]}
    examples.read("cluster_apply permits", definition=definition, prune=True)
    files = {str(tmp_path / "motd"): {"text": "{{ app.web.port }}"}}
    change = examples.run("template_set", files=files, reads=["app/web"])
    examples.read("template_wait", job_id=change.job_id)
    files = {str(tmp_path / "issue"): {"text": ""}}
    examples.run("template_set", name="stale", files=files, auto=False)
    examples.run("schedule_add", cron="* * * * * *", job="node_info", params={"nid": 11})
    examples.read("schedule_list", lambda it: it[0]["last"], details=True)
    examples.read_each("schedule_times template_list feed_list cluster_export")
    with Service(cluster, paths=["app/shop"]) as service:
        report(service, "web07", paths=["app/shop"], template="shop", error="verify failed")
    examples.read("template_servers", until=bool)
    examples.read("template_servers coverage", coverage=True)
