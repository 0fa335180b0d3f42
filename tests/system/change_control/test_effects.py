"""What the dry run of each job that deletes, replaces or stops something says. `-s` prints it."""

import json
import re

import pytest
import tiebeam

from change_control.examples import Examples
from lab.approvals import Rule, plan
from lab.bmcs import Idrac
from lab.cluster import PASSWORD, PATIENCE, own_address
from lab.furnished import WITH_BMC, open_furnished
from lab.neighbour import certificate
from lab.systemctl import UNIT
from lab.totp import enrol

pytestmark = pytest.mark.long
# A job with such a word in its name or its summary must be in `SAYS` or in `NOT_TAKING`.
TAKES_AWAY = re.compile(
    r"\b(abort|break|cancel|delete|demote|empty|end|reboot|reject|release|remove|replace|reset"
    r"|restart|restore|revert|revoke|rollback|rotate|stop|suspend|undo)\b"
)
# These only add.
NOT_TAKING = {"firmware_snapshot_create", "template_release"}
# A part of the effects, the diff or the output of the job's example.
SAYS = {
    "approval_reject": "it ends the plan ",
    "bucket_delete": "it deletes all files of the bucket models for good: 1",
    "cert_rotate": "it takes the step prepare of replacing the cluster's CA",
    "cert_update": "add ssl",
    "cluster_apply": "replace app/web/port",
    "cluster_freeze_remove": "remove freezes/sale",
    "cluster_key_rotate": "it replaces the cluster key, which revokes all sessions",
    "config_change": "remove app/web/port",
    "config_delete": "remove app/web/port",
    "config_merge": "replace app/web/port",
    "config_move": "remove app/web",
    "config_promote": "replace app/prod/port",
    "config_revert": "remove app/risky",
    "config_rollback": "replace app/web/port",
    "config_set": "it deletes the old secrets of app/password for good",
    "config_undo": "replace app/web/port",
    "credential_remove": "remove credentials/bmc-old",
    "credential_set": "replace credentials/bmc-old",
    "db_backup_abort": "it stops the running backup of shop",
    "db_backup_change_expiration": "it replaces the expiry of the backups below shop/id_7/level_0",
    "db_backup_remove_schedule": "remove schedules/db:shop:full",
    "db_backups_delete": "it deletes these backups of shop for good: 10000 shop/id_7/",
    "db_configure": "remove databases/shop/parameters/work_mem",
    "db_delete": "it deletes the database shop with its data for good",
    "db_failover": "it stops the primary of shop for an election",
    "db_import": "it replaces all data of the database shop by a copy of the source",
    "db_remove_reserve_nodes": "it removes 13 from the database shop",
    "db_reset": "it replaces all data of shop by an empty database",
    "db_restart": "it restarts the database shop, and ends its sessions",
    "db_restore": "it replaces all data of the database shop by those of a backup",
    "db_stop": "it stops the database shop, and ends its sessions",
    "db_suspend_nodes": "it stops the instances of shop on 13",
    "db_switchover": "it replaces the primary of shop, and ends its sessions",
    "device_power": '"n0300": "off by its BMC"',
    "device_reboot": '"n0300": "cycle by redfish"',
    "device_release": "remove devices/n0017/held",
    "device_remove": "remove devices/n0003",
    "device_trust": "it pins the keys of these devices",
    "device_undefine": "remove profiles/r750",
    "feed_remove": "remove feeds/ops",
    "file_delete": "it deletes the file models/README (17 bytes, job ",
    "file_put": "it replaces the file models/README (17 bytes, job ",
    "firmware_flash": "it replaces the firmware BIOS of web-04 by the image r750-bios-1.15.2",
    "firmware_full_update": "it takes web-04 out of service, and replaces its firmware",
    "firmware_image_delete": "remove firmware/images/r750-bios-1.15.2",
    "firmware_queue_clear": "it deletes all jobs and waiting settings in the iDRAC of dell",
    "firmware_snapshot_delete": "remove firmware/snapshots/october",
    "firmware_update": '"target": "BIOS", "to": "1.15.2", "why": "the machine will be restarted"',
    "group_delete": "remove groups/operators",
    "job_retention": "it deletes the records beyond these limits for good",
    "lock_break": "it takes these locks from their holders: report",
    "lock_release": "it releases the locks of job ",
    "master_change": "it replaces the master",
    "node_demote": "it takes the vote from the node 13",
    "node_label": "remove nodes/12/labels",
    "node_remove": "it removes 13 from the cluster",
    "node_restart": "it restarts the daemon on these nodes",
    "node_suspend": "nodes/12/suspended",
    "permit_revoke": "it revokes the permit 1 of bob",
    "plugin_remove": "remove plugins/disk",
    "remote_volume_remove": "remove remote_volumes/spare",
    "schedule_pause": "schedules/df/paused",
    "schedule_remove": "remove schedules/df",
    "service_restart": f"it restarts the service {UNIT} on these nodes",
    "service_stop": f"it stops the service {UNIT} on these nodes",
    "st_volume_delete": "it deletes the volume and its empty directory on these nodes",
    "template_remove": "remove templates/motd",
    "template_set": "replace templates/motd/files",
    "token_revoke": "it revokes the API token alice/ci",
    "user_delete": "it revokes the API tokens and sessions of alice",
    "user_issuer_remove": "remove sign_on/issuers/gitlab",
    "user_ldap_remove": "remove sign_on/ldap",
    "user_oidc_remove": "remove sign_on/oidc",
    "user_passwd": "it replaces the password of alice, and ends their sessions",
    "user_totp_remove": "it removes the second factor of alice for good",
    "vcenter_remove": "remove vcenters/vc1",
}


def set_up_values(examples, cluster):
    first, second = (cluster.client.config_set("app/web/port", port).revision for port in (1, 2))
    cluster.client.config_set("app/prod/port", 1)
    examples.override("config_promote", **{"from": "app/web"}, to="app/prod", revision=second)
    examples.override("config_move", to="app/moved")
    examples.override("config_rollback", revision=first)
    examples.override("config_undo", revision=second)
    examples.override("config_change", delete=["app/web/port"])
    secret = {"path": "app/password", "secrets": ["app/password"]}
    cluster.output("config_set", secret, value="leaked")
    examples.override("config_set", **secret, value="new", forget_old=True)
    risky = cluster.client.config_set("app/risky", 1, confirm_within_s=3600)
    examples.override("config_revert", job_id=risky.job_id)
    cluster.client.config_set("app/shop/port", 80)
    cluster.client.exec("cluster_freeze_add", examples.params("cluster_freeze_add"), reason="sale")
    files = {f"{cluster.folder}/{{node}}/etc/motd": {"text": "old"}}
    examples.run("template_set", files=files, auto=False)
    examples.override("template_set", files=dict.fromkeys(files, {"text": "new"}))
    for job in ("file_put", "feed_set", "schedule_add", "node_label"):
        examples.run(job)
    examples.override("file_put", content="other")
    examples.override("bucket_delete", force=True)
    examples.override("node_label", set={}, delete=["rack"])


def set_up_access(examples, cluster):
    examples.run("user_create", password=PASSWORD, login_enabled=True)
    enrol(cluster, "alice")
    examples.run("token_create")
    examples.run("group_create")
    examples.override("permit_revoke", permit=examples.run("permit_issue").output["permit"])
    examples.run("user_issuer_set")
    examples.run("user_ldap_set", urls=[f"ldaps://{own_address()}"])
    examples.run("user_oidc_set", issuer=f"https://{own_address()}/realms/staff")
    certificate(cluster.folder, *(node.host for node in cluster.nodes))
    pem = {it: (cluster.folder / f"{it}.pem").read_text() for it in ("cert", "key", "authority")}
    examples.override("cert_update", cert=pem["cert"], key=pem["key"], ca=pem["authority"])


def set_up_devices(examples, machines):
    for job in ("credential_set", "device_define", "firmware_snapshot_create"):
        examples.run(job)
    examples.override("credential_set", secret="another-one")
    examples.run("vcenter_set", address=own_address(), credential="bmc")
    examples.run("device_set", address=machines.farm.host)
    examples.run("device_hold")
    machines.machine("dell", WITH_BMC, kind=Idrac)
    examples.override("firmware_queue_clear", device="dell")
    examples.override("device_reboot", devices="n0300")
    examples.override("device_power", devices="n0300", to="off")
    machines.cluster.output("device_set", devices="n0300", ladder=["cycle"])
    examples.override("firmware_image_delete", image="r750-bios-1.15.2")
    rows = [{"target": "BIOS", "image": "r750-bios-1.15.2"}]
    examples.override("firmware_full_update", rows=rows)


def set_up_databases(examples, shop):
    shop.exec("db_configure", params_add="work_mem=8MB").check()
    examples.override("db_configure", params_delete=["work_mem"])
    examples.run("db_backup_add_schedule", enabled=False)
    shop.site.add_directory_store("spare")
    examples.override("remote_volume_remove", remote_volume_name="spare")
    examples.override("db_import", source=f"{own_address()}:5432", credential="bmc", abort=True)


def leave_a_lock_in_doubt(examples, cluster):
    silent = next(node for node in reversed(cluster.nodes) if node is not cluster.master())
    silent.pause()
    try:
        params = {"service": UNIT, "nodes": [silent.id]}
        job = cluster.client.start("service_restart", params, deadline_s=10)
        assert (result := cluster.result(job)).name == "INDETERMINATE", result
        examples.override("lock_release", job_id=job)
        return said_by(examples, "lock_release")
    finally:
        silent.resume()


def said_by(examples, job):
    options = {"dry_run": True, "reason": "a trial", "check": False, "timeout": PATIENCE}
    try:
        result = examples.client.exec(job, examples.params(job), **options)
    except tiebeam.RpcError as error:
        return f"refused: {error}"
    if not result.ok:
        return f"{result.name}: {result.description}"
    parts = [f"it {effect}" for effect in result.plan.get("effects", [])]
    parts += [f"{change['op']} {change['path']}" for change in result.plan["diff"]]
    return "; ".join(parts) or json.dumps(result.output)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_furnished(tmp_path_factory.mktemp("s")) as site:
        yield site


def test_every_job_with_such_a_word_has_a_case(site):
    jobs = map(site.cluster.client.job_desc, site.cluster.client.job_list())
    words = {job.name: f"{job.name} {job.summary}" for job in jobs if job.kind != "read"}
    found = {job for job in words if TAKES_AWAY.search(words[job].lower().replace("_", " "))}
    assert found - set(SAYS) == NOT_TAKING


def test_the_command_line_prints_the_effects(site):
    printed = site.cluster.cli("exec", "db_stop", "db_name=shop", "--dry-run")
    assert SAYS["db_stop"] in printed.stderr
    assert site.shop.info()["state"] == "running"


def test_each_dry_run_says_what_goes(site):
    cluster, examples = site.cluster, Examples(site.cluster)
    set_up_values(examples, cluster)
    set_up_access(examples, cluster)
    set_up_devices(examples, site.machines)
    set_up_databases(examples, site.shop)
    examples.override("service_restart", "service_stop", service=UNIT)
    later = ("db_import", "lock_break", "lock_release", "approval_reject")
    said = {job: said_by(examples, job) for job in SAYS if job not in later}
    site.shop.exec("db_stop").check()
    said["db_import"] = said_by(examples, "db_import")
    with cluster.client.lock("report", ttl=120):
        said["lock_break"] = said_by(examples, "lock_break")
    said["lock_release"] = leave_a_lock_in_doubt(examples, cluster)
    Rule(cluster).turn_on()
    planned = plan(cluster.client, "config_set", {"path": "app/asked", "value": 1})
    examples.override("approval_reject", plan=planned)
    said["approval_reject"] = said_by(examples, "approval_reject")
    print(*(f"\n{job}: {said[job]}" for job in SAYS), sep="")
    assert {job: text for job, text in said.items() if SAYS[job] not in text} == {}
