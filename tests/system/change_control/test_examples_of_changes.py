"""For each `modify` job's example, the change equals the plan's diff, and a stale plan conflicts.

A job that changes nothing in the configuration has an empty diff, so its plan cannot become stale.
Its test observes the effect elsewhere.
"""

from pathlib import Path

import pytest

from change_control.examples import Coverage, Examples
from lab import databases
from lab.cluster import PASSWORD, Node, lacking, own_address, wait_for
from lab.neighbour import certificate
from lab.outputs import compare, holds
from lab.plugins import EXAMPLES
from lab.site import open_site
from lab.slapd import group_dn, open_slapd
from lab.totp import enrol

coverage = Coverage("modify")
covers = coverage.covers


@pytest.fixture(scope="module", autouse=True)
def summary():
    yield
    print(coverage.summary())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with databases.open_site(tmp_path_factory.mktemp("c")) as site:
        yield site.cluster


@pytest.fixture
def examples(cluster):
    return Examples(cluster, coverage)


def change_each(examples, jobs):
    for job in jobs.split():
        examples.change(job)


def test_every_job_has_a_case(cluster):
    assert coverage.declared(cluster.client) == coverage.promised


@covers("config_set", "config_merge", "config_undo", "config_rollback", "config_delete")
@covers("config_schema_set")
@holds("config_blame", "config_diff", "config_log", "config_wait")
def test_values(examples):
    first = examples.change("config_set")
    examples.override("config_undo", revision=examples.change("config_merge").revision)
    examples.read("config_blame")
    examples.read("config_diff", **{"from": first.revision})
    examples.read("config_wait", revision=first.revision)
    examples.read("config_log", path="app/web", limit=1)
    examples.change("config_undo")
    examples.run("config_merge")
    examples.override("config_rollback", revision=first.revision)
    change_each(examples, "config_rollback config_delete config_schema_set")


@covers("config_change")
def test_several_values(examples, cluster):
    # The diff has `old` only if the change replaces something.
    cluster.client.config_set("app/db/on", "db1")
    examples.change("config_change")
    cluster.client.config_change(delete=["app/db", "app/web"])


@covers("config_move")
def test_a_move(examples, cluster):
    cluster.client.config_set("app/web/port", 80)
    examples.change("config_move")
    cluster.client.config_delete("app/shop")


@covers("config_promote")
def test_a_promotion(examples, cluster):
    cluster.client.config_set("app/web", {"staging": {"port": 80}, "prod": {"port": 80}})
    change = cluster.client.config_set("app/web/staging/port", 81)
    examples.override("config_promote", revision=change.revision)
    examples.change("config_promote")
    cluster.client.config_delete("app/web")


@covers("cluster_freeze_add", "cluster_freeze_override", "cluster_freeze_remove")
@holds("cluster_freeze_list")
def test_a_freeze(examples, cluster):
    examples.reason = "winter sale"
    cluster.client.config_set("app/shop/port", 80)
    examples.override("cluster_freeze_add", jobs=["command_run"])
    change_each(examples, "cluster_freeze_add cluster_freeze_override")
    examples.read("cluster_freeze_list")
    examples.change("cluster_freeze_remove")
    cluster.client.config_delete("app/shop")


@covers("config_confirm", "config_revert")
def test_confirmations(examples, cluster):
    examples.observe = lambda: str(cluster.output("cluster_info")).count("app/risky")
    for job in ("config_confirm", "config_revert"):
        params = {"path": "app/risky", "value": job}
        risky = cluster.client.exec("config_set", params, confirm_within_s=3600)
        examples.override(job, job_id=risky.job_id)
        examples.change(job)


@covers("approval_request", "approval_grant", "approval_reject")
@holds("approval_list")
def test_an_approval(make_cluster):
    cluster = make_cluster()
    ann = cluster.user("ann", "exaadm")
    cluster.output("general_settings", changes={"approvals": {"group": "exaadm"}})
    value = {"path": "app/port", "value": 443}
    plan, own = (it.exec("config_set", value, dry_run=True).job_id for it in (ann, cluster.client))
    examples = Examples(cluster, coverage, lambda: cluster.output("approval_list"))
    examples.override("approval_request", "approval_reject", plan=own)
    examples.change("approval_request")
    examples.read("approval_list")
    examples.change("approval_reject")
    examples.override("approval_grant", plan=plan)
    examples.change("approval_grant", lambda _: ann.exec("config_set", plan=plan).revision)


@covers("general_settings", "job_retention", "feed_set", "feed_remove")
def test_settings_and_feeds(examples):
    change_each(examples, "general_settings job_retention feed_set feed_remove")


@covers(
    "group_create",
    "group_delete",
    "user_create",
    "user_passwd",
    "user_modify",
    "user_delete",
    "user_totp_remove",
)
@holds("user_info", "user_list", "group_info", "group_list", "right_check", "right_check refused")
def test_users_and_groups(examples, cluster):
    change_each(examples, "group_create group_delete user_create user_passwd")
    lists = {"additional_groups": ["monitor"], "authorized_keys": ["ssh-ed25519 AAAA alice"]}
    cluster.output("user_modify", lists, username="alice", login_enabled=True)
    examples.read_each("user_info user_list group_list right_check")
    examples.read("group_info", groupname="monitor")
    examples.read("right_check refused", username="alice")
    cluster.output("user_passwd", username="alice", password=PASSWORD)
    enrol(cluster, "alice")
    change_each(examples, "user_totp_remove user_modify user_delete")


@covers("user_ldap_set", "user_ldap_remove", "user_oidc_set", "user_oidc_remove")
def test_sign_on(examples):
    examples.override("user_ldap_set", urls=[f"ldaps://{own_address()}"])
    examples.override("user_oidc_set", issuer=f"https://{own_address()}/realms/staff")
    change_each(examples, "user_ldap_set user_ldap_remove user_oidc_set user_oidc_remove")


@covers("user_issuer_set", "user_issuer_remove")
def test_issuers(examples):
    change_each(examples, "user_issuer_set user_issuer_remove")


@holds("user_ldap_test")
def test_a_directory(examples, cluster, tmp_path):
    with open_slapd(tmp_path) as slapd:
        groups = {"exaadm": [group_dn("ops")], "exausers": [group_dn("gone")]}
        cluster.output("user_ldap_set", slapd.settings(groups=groups))
        examples.read("user_ldap_test", username=slapd.person("ops"))
        examples.run("user_ldap_remove")


@covers("cluster_apply")
@holds("cluster_diff")
def test_a_definition(examples):
    # The diff has `old` only if the definition replaces something.
    examples.run("config_set", value=80)
    examples.read("cluster_diff")
    examples.change("cluster_apply")


@covers("bucket_add", "bucket_modify", "file_put", "file_delete", "bucket_delete")
@holds("bucketfs_info", "bucketfs_list", "file_get", "file_list")
def test_buckets_and_files(examples, cluster):
    change_each(examples, "bucket_add bucket_modify")
    examples.observe = lambda: cluster.output("file_list", path="models")
    examples.change("file_put")
    examples.read_each("bucketfs_info bucketfs_list file_get file_list")
    examples.change("file_delete")
    examples.observe = lambda: None
    examples.change("bucket_delete")


@covers("plugin_add", "plugin_remove")
@holds("plugin_info", "plugin_list")
def test_plugins(examples, cluster):
    cluster.cli("plugin", "add", EXAMPLES / "disk")
    change_each(examples, "plugin_remove plugin_add")
    examples.read_each("plugin_info plugin_list")
    examples.run("plugin_remove")


@covers("template_set", "template_remove", "template_release", "token_create", "token_revoke")
@holds("token_list")
def test_templates_and_tokens(examples, cluster):
    examples.override("template_set", auto=False)
    change_each(examples, "template_set template_remove")
    examples.change("template_release")
    examples.override("token_create", "token_revoke", username="admin")
    examples.observe = lambda: cluster.output("token_list")
    examples.change("token_create")
    examples.read("token_list")
    examples.change("token_revoke")


@covers("schedule_add", "schedule_pause", "schedule_resume", "schedule_remove")
def test_schedules(examples):
    change_each(examples, "schedule_add schedule_pause schedule_resume schedule_remove")


@covers("db_backup_add_schedule", "db_backup_modify_schedule", "db_backup_remove_schedule")
def test_backup_schedules(tmp_path):
    with databases.open_site(tmp_path, 1) as site:
        site.add_directory_store()
        site.create(redundancy=1)
        examples = Examples(site.cluster, coverage)
        for verb in ("add", "modify", "remove"):
            examples.change(f"db_backup_{verb}_schedule")


@covers("credential_set", "credential_remove", "device_define", "device_undefine")
@covers("device_import", "device_hold", "device_release", "device_set", "device_remove")
def test_devices(examples):
    examples.override("device_import", text=f"{own_address()} n0017 tc-worker-1\n")
    examples.override("device_set", address=own_address())
    change_each(examples, "credential_set credential_remove device_define device_undefine")
    change_each(examples, "device_import device_hold device_release device_set device_remove")


@covers("permit_issue", "permit_revoke")
@holds("permit_list")
def test_permits(examples, cluster):
    cluster.user("bob", "exausers")
    cluster.output("device_set", devices="lent", address=own_address(), labels={"rack": "r1"})
    examples.observe = lambda: cluster.output("permit_list")
    examples.override("permit_revoke", permit=examples.change("permit_issue").output["permit"])
    examples.read("permit_list")
    examples.change("permit_revoke")


@covers("remote_volume_add", "remote_volume_remove", "vcenter_set", "vcenter_remove")
@holds("remote_volume_info", "remote_volume_list", "remote_volume_list_details")
def test_servers_of_others(examples, cluster):
    cluster.output("credential_set", name="s3", user="ops", secret="of-the-bucket")
    optional = {"credential": "s3", "region": "here", "authority": cluster.ca_file.read_text()}
    examples.override("remote_volume_add", url=f"https://{own_address()}/fw", **optional)
    added = examples.change("remote_volume_add").output
    examples.read("remote_volume_info", remote_volume_name=added["name"])
    examples.read_each("remote_volume_list remote_volume_list_details")
    examples.override("remote_volume_remove", remote_volume_name=added["name"])
    examples.override("vcenter_set", address=own_address())
    cluster.output("credential_set", name="vc", user="ops", secret="of-the-vcenter")
    change_each(examples, "remote_volume_remove vcenter_set vcenter_remove")


@covers("st_volume_increase_redundancy", "st_volume_decrease_redundancy")
@holds("st_volume_info", "st_volume_list")
def test_data_volumes(examples):
    examples.run("st_volume_create", size="512 MiB")
    examples.read_each("st_volume_info st_volume_list")
    change_each(examples, "st_volume_increase_redundancy st_volume_decrease_redundancy")


@covers("node_label", "node_modify", "node_suspend", "node_resume")
@holds("node_list", "node_state", "node_wait_ready")
def test_nodes(examples):
    examples.run("node_label", nid=13)
    change_each(examples, "node_label node_modify")
    examples.read_each("node_list node_state node_wait_ready")
    examples.run("node_suspend", nid=13)
    change_each(examples, "node_suspend node_resume")
    examples.run("node_resume", nid=13)


@covers("node_token")
@holds("node_add")
def test_a_join_token(make_cluster):
    cluster = make_cluster()

    def admits_a_node(result):
        token, master = result.output["token"], cluster.master().address
        Node(cluster.folder, 12).create("join", "--master", master, "--token", "-", stdin=token)
        return "12" in cluster.output("cluster_info")["members"]

    Examples(cluster, coverage).change("node_token", admits_a_node)

    def additions():
        return [row for row in cluster.output("config_log") if row["name"] == "node_add"]

    [added] = wait_for("the record of node_add", additions)
    compare("node_add", cluster.result(added["job"]).check().output)


@covers("lock_release")
@holds("lock_list in_doubt", "node_wait_offline", "cluster_info problems")
@holds("config_wait timeout", "node_wait_offline timeout", "node_wait_ready timeout")
def test_locks_in_doubt(examples, cluster):
    silent = next(node for node in reversed(cluster.nodes) if node is not cluster.master())
    silent.pause()
    try:
        params = {"service": "tiebeam-test-none", "nodes": [silent.id]}
        in_doubt = cluster.client.start("service_restart", params, deadline_s=10)
        assert cluster.result(in_doubt).name == "INDETERMINATE"
        examples.read("lock_list in_doubt")
        examples.read("node_wait_offline", nids=[silent.id])
        examples.read("cluster_info problems")
        revision = cluster.client.config_set("app/unpublished", True).revision
        for job, params in {
            "config_wait": {"revision": revision, "nodes": [silent.id], "timeout_s": 1},
            "node_wait_offline": {"nids": [cluster.master().id], "timeout": 1},
            "node_wait_ready": {"nids": [silent.id], "timeout": 1},
        }.items():
            compare(f"{job} timeout", cluster.exec(job, params).output)
        examples.observe = lambda: [lock["job"] for lock in cluster.output("lock_list")]
        examples.override("lock_release", job_id=in_doubt)
        examples.change("lock_release")
    finally:
        silent.resume()


@covers("lock_break")
@holds("lock_holders")
def test_the_lock_of_an_application(examples, cluster):
    examples.reason = "it hangs"
    examples.observe = lambda: cluster.output("lock_holders")
    request = {"name": "report", "id": "0" * 16, "ttl_s": 120, "holders": 1, "host": "web1"}
    cluster.client.call("lease_acquire", [request])
    examples.read("lock_holders", until=bool)
    with examples.stale("lock_break"):
        cluster.client.call("lease_release", [request["id"]])
        cluster.client.call("lease_acquire", [request | {"id": "1" * 16}])
    examples.change("lock_break", outside=["locks/report"])


@covers("firmware_image_set", "firmware_image_delete", "firmware_snapshot_delete")
def test_firmware(tmp_path):
    with open_site(tmp_path) as site:
        examples = Examples(site.cluster, coverage)
        site.machine(targets={"BIOS": "1.0"})
        for version in ("1.13.2", "1.15.2"):
            site.image("BIOS", version, name=f"r750-bios-{version}")
        examples.run("firmware_snapshot_create")
        change_each(examples, "firmware_image_set firmware_image_delete firmware_snapshot_delete")


@covers("cert_update")
def test_a_certificate(make_cluster, tmp_path):
    cluster = make_cluster()
    certificate(tmp_path, cluster.nodes[0].host)
    pem = {name: (tmp_path / f"{name}.pem").read_text() for name in ("cert", "key", "authority")}
    (tmp_path / "both.pem").write_text(cluster.ca_file.read_text() + pem["authority"])
    cluster.ca_file = tmp_path / "both.pem"
    cluster.client = cluster.connect()
    examples = Examples(cluster, coverage)
    examples.override("cert_update", cert=pem["cert"], key=pem["key"], ca=pem["authority"])
    examples.change("cert_update")


@covers("clock_accept")
def test_a_clock_that_has_jumped(make_cluster, tmp_path):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    offset = tmp_path / "offset"
    offset.write_text("+0")
    faked = {"LD_PRELOAD": library or lacking("libfaketime"), "FAKETIME_TIMESTAMP_FILE": offset}
    faked |= {"FAKETIME_DONT_FAKE_MONOTONIC": 1, "FAKETIME_NO_CACHE": 1}
    cluster = make_cluster(environment=faked)

    def is_suspect():
        return "clock" in str(cluster.output("cluster_info")["health"]["problems"])

    (tmp_path / "later").write_text("+10m")
    (tmp_path / "later").replace(offset)
    wait_for("a suspect clock", is_suspect)
    Examples(cluster, coverage, is_suspect).change("clock_accept")
