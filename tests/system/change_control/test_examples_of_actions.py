"""For each `act` job's example, the plan's targets are what it acts on, and a stale plan conflicts.

These jobs do not end ok here:

- The `service_*` jobs need systemd, and must not touch a real service. They get an unknown unit and
  fail, so the test compares the nodes on which `systemctl` ran.
- `node_add` fails unless a joining node starts it. The test checks that it has no target and adds
  no node.

The example of `firmware_update` only makes a firmware plan, so the test compares that plan's rows.
"""

import contextlib
import getpass
import itertools

import pytest

from change_control.examples import Coverage, Examples
from lab import databases
from lab.bmcs import Idrac, image_bytes
from lab.cluster import PASSWORD, PORT, need, own_address, wait_for
from lab.fleet import names_in
from lab.outputs import holds
from lab.receiver import Receiver
from lab.site import open_site
from lab.vcenter import open_vcenter

SERVICE_JOBS = ("service_start", "service_restart", "service_stop")
coverage = Coverage("act", failing=(*SERVICE_JOBS, "node_add"))
covers = coverage.covers


@pytest.fixture(scope="module", autouse=True)
def summary():
    yield
    print(coverage.summary())


def allowing(program):
    return {"exec.enabled": True, "exec.allow": program, "exec.users": getpass.getuser()}


def changed(look):
    """Returns a function for the keys of `look()` whose values have changed since now."""
    before = look()
    return lambda _=None: {key for key, _ in look().items() ^ before.items()}


def test_every_job_has_a_case(site):
    assert coverage.declared(site.cluster.client) == coverage.promised


# Nodes


@covers("template_apply")
def test_templates(make_cluster, tmp_path):
    cluster = make_cluster(settings={"files.allow": tmp_path})
    examples = Examples(cluster, coverage, lambda: sorted(tmp_path.iterdir()))

    def set_text(text):
        files = {str(tmp_path / "motd"): {"text": text}}
        cluster.output("template_set", name="motd", files=files, auto=False)

    set_text("one")
    with examples.stale("template_apply"):
        set_text("two")
    examples.act("template_apply", nodes=examples.command_nodes, uses=["templates/motd"])


@covers("command_run", *SERVICE_JOBS, "debug_collect", "node_restart", "master_change")
@covers("node_add", "node_demote", "node_promote", "node_remove")
def test_nodes(make_cluster, tmp_path):
    need("systemctl")
    supervised = {"NOTIFY_SOCKET": tmp_path / "no-systemd"}
    cluster = make_cluster(3, settings=allowing(need("uptime")), environment=supervised)

    def roles():
        return cluster.output("cluster_info")["members"]

    def daemons():
        return {node.id: node.process.pid for node in cluster.nodes}

    def supervise(job_id):
        def has_ended():
            for node in cluster.nodes:
                if not node.running:
                    node.start(wait=False)
            return cluster.client.wait(job_id, 0.2)

        wait_for("the restarts", has_ended)

    def observe():
        archives = sorted(cluster.folder.glob("*/data/debug/*"))
        return roles(), cluster.output("cluster_info")["master"], archives

    examples = Examples(cluster, coverage, observe)
    examples.override("command_run", argv=[need("uptime")])
    examples.override(*SERVICE_JOBS, service="tiebeam-test-none")
    # By default a restart ends at its first failure, and would not reach all its targets.
    examples.override("service_restart", service="tiebeam-test-none", stop_after_failures=3)
    examples.override("node_add", address=f"{own_address()}:{PORT}")
    with examples.stale("command_run", *SERVICE_JOBS):
        cluster.output("node_suspend", nid=12)
    cluster.output("node_resume", nid=12)
    examples.act("command_run", nodes=examples.command_nodes)
    for job in SERVICE_JOBS:
        examples.act(job, nodes=examples.command_nodes, outcome="FAILED")
    examples.act("debug_collect", nodes=lambda result: result.output["nodes"])
    examples.act("node_restart", nodes=changed(daemons), while_running=supervise)
    cluster.output("master_change", nids=[11])
    examples.act("master_change", nodes=lambda _: [cluster.master().id])
    examples.act("node_add", nodes=changed(roles), outcome="FAILED")
    examples.act("node_demote", nodes=changed(roles))
    examples.act("node_promote", nodes=changed(roles))
    with examples.stale(
        "debug_collect", "node_restart", "node_demote", "node_promote", "node_remove"
    ):
        examples.act("node_remove", nodes=changed(roles))
    cluster.output("master_change", nids=[11])
    with examples.stale("master_change"):
        cluster.output("node_remove", nid=12)


@covers("cluster_key_rotate", "cert_rotate")
def test_rotations(make_cluster):
    cluster = make_cluster()

    def observe():
        info = cluster.output("cert_info")
        return info["cluster_key"]["number"], info["rotation"]["state"]

    examples = Examples(cluster, coverage, observe)
    examples.act("cluster_key_rotate")
    examples.act("cert_rotate")
    assert observe() == (2, "prepared")


# Devices


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s"), settings=allowing("/bin/sh")) as site:
        site.machine("bystander", targets={"BIOS": "1.0"})
        yield site


@pytest.fixture
def examples(site):
    """Observes the resets and firmware writes of all machines, and removes the test's devices."""

    def observe():
        counts = {bmc.name: len(bmc.host.resets) + len(bmc.writes) for bmc in site.farm.bmcs}
        return {name: count for name, count in counts.items() if count}

    yield Examples(site.cluster, coverage, observe)
    if added := set(site.cluster.client.config_get("devices")) - {"bystander"}:
        site.cluster.output("device_remove", devices=sorted(added))
    site.farm.bmcs[1:] = []


def make_stale_by_removal(examples, site, bmc, *jobs):
    with examples.stale(*jobs):
        site.cluster.output("device_remove", devices=bmc.name)
    site.register([bmc])


def devices_in(rows):
    return {name for row in rows for name in names_in(row["devices"])}


@covers("device_power", "device_reboot")
def test_power(examples, site):
    off, running = site.machine("n0300"), site.machine("n0017")
    off.host.lose_power()
    make_stale_by_removal(examples, site, off, "device_power")
    make_stale_by_removal(examples, site, running, "device_reboot")
    examples.act("device_power", devices=changed(examples.observe))
    site.cluster.output("device_set", devices="n0017", ladder=["cycle"])
    examples.act("device_reboot", devices=changed(examples.observe))


@holds("device_list", "device_list groups", "device_status", "device_event_log")
@holds("firmware_status", "firmware_update plan", "firmware_snapshot_create images")
def test_reads_of_a_device(examples, site):
    fields = {"groups": ["web"], "labels": {"rack": "r1"}}
    bmc = site.machine("shown", fields, model="R3", targets={"BIOS": "1.0"})
    bmc.log_event("Fan 3 has stopped.", "Critical")
    for version in ("1.0", "2.0"):
        site.image("BIOS", version, model="R3")
    examples.read("device_event_log", device="shown")
    examples.read("firmware_status")
    examples.read("firmware_update plan")
    examples.read("firmware_snapshot_create images", name="september")
    examples.read("device_list", details=True)
    examples.read("device_list groups", by="group")
    bmc.host.lose_power()
    examples.override("device_power", "device_hold", "device_release", devices="shown")
    examples.run("device_power")
    examples.run("device_hold")
    advice = {"what": "advice", "name": "ask"}
    examples.run("device_define", **advice, **{"as": {"when": {"power": "on"}, "say": "Ask."}})
    examples.read("device_status", lambda it: it["rows"][0]["power"] == "on", devices="shown")
    examples.run("device_undefine", **advice)
    examples.run("device_release")


@covers("device_run")
def test_a_program(examples, site, tmp_path):
    def define(timeout_s):
        argv = ["/bin/sh", "-c", f'touch "{tmp_path}/$0"', "{name}"]
        program = {"argv": argv, "acts": True, "timeout_s": timeout_s}
        site.cluster.output("device_define", {"what": "program", "name": "reimage", "as": program})

    site.machine("n0017")
    examples.observe = lambda: {file.name: True for file in tmp_path.iterdir()}
    define(60)
    with examples.stale("device_run"):
        define(61)
    examples.act("device_run", devices=changed(examples.observe), uses=["programs/reimage"])


@covers("device_trust", "device_discover", "firmware_snapshot_create")
def test_all_devices(examples, site):
    cluster = site.cluster

    def trusted(result):
        return [name for key in ("pinned", "kept") for name in names_in(result.output.get(key, ""))]

    def in_snapshot(_):
        rows_by_target = cluster.client.config_get("firmware/snapshots/october/targets")
        return devices_in(itertools.chain(*rows_by_target.values()))

    new = site.farm.add("new", targets={"BIOS": "1.0"})
    examples.override(
        "device_discover", addresses=site.farm.host, port=new.port, credentials=["bmc"]
    )
    found = examples.act("device_discover").output
    assert [system["serial"] for system in found["systems"]] == ["SN-new"]
    with examples.stale("device_trust", "firmware_snapshot_create"):
        cluster.output("device_set", devices="new", bmc={"address": new.address})
    examples.act("device_trust", devices=trusted)
    examples.act("firmware_snapshot_create", devices=in_snapshot)


@covers("firmware_image_load", "firmware_flash")
@holds("firmware_image_load again")
def test_an_image(examples, site):
    cluster, image = site.cluster, "r750-bios-1.15.2"
    site.machine("web-04", model="R750", targets={"BIOS": "1.0"})
    site.image("BIOS", "1.0", model="R750")
    fits = {"models": ["R750"], "targets": ["BIOS"]}
    (site.depot / "bios.bin").write_bytes(image_bytes("BIOS", "1.15.2", "host"))
    fields = {"component": "bios", "version": "1.15.2", "fits": fits}
    examples.override("firmware_image_load", image=image, fields=fields, **{"from": "bios.bin"})
    assert examples.act("firmware_image_load").output["added"] == [image]
    examples.read("firmware_image_load again")
    cluster.output("device_hold", devices="web-04", why="new firmware")
    with examples.stale("firmware_flash"):
        cluster.output("firmware_image_set", image=image, fields={"tags": ["tested"]})
    uses = [f"firmware/images/{image}"]
    examples.act("firmware_flash", devices=changed(examples.observe), uses=uses)
    cluster.output("device_release", devices="web-04")


@covers("firmware_update", "firmware_full_update", "device_return")
def test_updates(examples, site):
    cluster = site.cluster
    bmc = site.machine("web-04", model="R2", targets={"BIOS": "1.0"})
    site.image("BIOS", "1.0", model="R2")
    site.image("BIOS", "2.0", name="bios-2", model="R2")
    make_stale_by_removal(examples, site, bmc, "firmware_full_update", "device_return")
    uses = ["firmware/images/bios-2"]
    examples.act("firmware_full_update", devices=changed(examples.observe), uses=uses)
    wait_for("the release", lambda: not site.held("web-04"))
    cluster.output("device_set", devices="web-04", groups=["web"])
    site.image("BIOS", "3.0", name="bios-3", model="R2")
    examples.override("firmware_update", to="bios-3")
    with examples.stale("firmware_update"):
        cluster.output("firmware_image_set", image="bios-3", fields={"tags": ["tested"]})
    uses = ["firmware/images/bios-3"]
    examples.act("firmware_update", devices=changed(examples.observe), uses=uses)
    wait_for("the release", lambda: not site.held("web-04"))
    both = ["bystander", "web-04"]
    cluster.output("device_hold", devices=both, why="on loan")
    examples.observe = lambda: {name: bool(site.held(name)) for name in both}
    examples.act("device_return", devices=changed(examples.observe))
    cluster.output("device_release", devices="bystander")


@covers("firmware_queue_clear")
def test_a_job_queue(examples, site):
    bmcs = [site.machine(name, kind=Idrac) for name in ("web-04", "web-05")]
    for bmc in bmcs:
        bmc.add_job()
    examples.observe = lambda: {bmc.name: len(bmc.jobs) for bmc in bmcs}
    make_stale_by_removal(examples, site, bmcs[0], "firmware_queue_clear")
    examples.act("firmware_queue_clear", devices=changed(examples.observe))


@covers("vcenter_sync")
def test_a_vcenter(examples, site, tmp_path):
    bmc = site.machine("esx")
    with open_vcenter(tmp_path) as vcenter:
        vcenter.register(site.cluster)
        vcenter.host("esx", uuid=bmc.host.resource["UUID"])
        with examples.stale("vcenter_sync"):
            site.cluster.output("vcenter_set", name="vc1", credential="bmc")
        vcenter.register(site.cluster)
        assert examples.act("vcenter_sync", uses=["vcenters/vc1"]).output["linked"] == "esx"


@covers("feed_test")
def test_a_feed(examples, site):
    with Receiver() as receiver:

        def tests_by_path():
            return [post.path for post in receiver.posts if "test" in post.message["type"]]

        examples.observe = tests_by_path
        site.cluster.output("feed_set", name="ops", to=f"{receiver.url}-old")
        with examples.stale("feed_test"):
            site.cluster.output("feed_set", name="ops", to=receiver.url)
        examples.act("feed_test", uses=["feeds/ops"])
        [path] = tests_by_path()
        assert receiver.url.endswith(path)
        site.cluster.output("feed_remove", name="ops")


# Databases


class Shop:
    """The examples' database `shop`, on their volume `pg`."""

    def __init__(self, site):
        self.site, self.cluster = site, site.cluster
        self.examples = Examples(site.cluster, coverage, self.postmasters)
        self.examples.override("st_volume_create", size="512 MiB")
        self.examples.override("db_create", mem_size="64 MiB", password=PASSWORD)
        self._delays = itertools.count(1000)

    def postmasters(self):
        pids = {}
        for node in self.site.nodes:
            for file in self.site.disk(node).glob("pg/*/data/postmaster.pid"):
                # A server may be starting or stopping.
                with contextlib.suppress(FileNotFoundError, IndexError):
                    pids[node.id] = file.read_text().split()[0]
        return pids

    def volume_folders(self):
        return {node.id: True for node in self.site.nodes if (self.site.disk(node) / "pg").exists()}

    def info(self):
        return self.cluster.output("db_info", db_name="shop")

    def instances(self):
        exists = "shop" in self.cluster.client.config_get("").get("databases", {})
        return {each["node"] for each in self.info()["instances"]} if exists else set()

    def check(self, job, starts_or_stops=()):
        """Checks a stale plan and a fresh one, which starts or stops servers on these nodes.

        A job acts on the nodes with an instance before or after it, and on those of its commands.
        """
        with self.examples.stale(job):
            self.cluster.output(
                "db_configure", db_name="shop", volume_move_delay=next(self._delays)
            )
        before, servers = self.instances(), changed(self.postmasters)

        def nodes(result):
            return before | self.instances() | self.examples.command_nodes(result) | servers()

        self.examples.act(job, nodes=nodes, uses=["databases/shop"])
        wait_for(f"{job} reaches {starts_or_stops}", lambda: servers() >= set(starts_or_stops))


@pytest.fixture
def shop(tmp_path):
    with databases.open_site(tmp_path) as site:
        yield Shop(site)


@covers("db_create", "db_configure", "db_switchover", "db_failover", "db_restart", "db_stop")
@covers("db_suspend_nodes", "db_resume_nodes", "db_reset", "db_start", "db_delete")
@covers("st_volume_create", "st_volume_delete")
@holds("db_info suspended")
def test_the_life_of_a_database(shop):
    examples, cluster, everywhere = shop.examples, shop.cluster, {11, 12, 13}
    examples.act("st_volume_create", nodes=changed(shop.volume_folders))
    with examples.stale("db_create", "st_volume_delete"):
        examples.run("st_volume_increase_redundancy")
    examples.run("st_volume_decrease_redundancy")
    created = examples.act("db_create", nodes=changed(shop.postmasters), uses=["volumes/pg"])
    database = databases.Database(shop.site, "shop", created.output)
    shop.check("db_switchover", [database.wait_complete()[0].id])
    shop.check("db_failover", [database.wait_complete()[0].id])
    for job, nodes in [
        ("db_configure", everywhere),
        ("db_restart", everywhere),
        ("db_suspend_nodes", [13]),
    ]:
        database.wait_complete()
        shop.check(job, nodes)
    examples.read("db_info suspended", lambda info: info["problems"])
    shop.check("db_resume_nodes", [13])
    database.wait_complete()
    shop.check("db_stop", everywhere)
    shop.check("db_reset")
    shop.check("db_start", everywhere)
    database.wait_complete()
    examples.run("db_stop")
    shop.check("db_delete")
    examples.act("st_volume_delete", nodes=changed(shop.volume_folders), uses=["volumes/pg"])
    with examples.stale("st_volume_create"):
        cluster.output("node_remove", nid=13)


@covers("db_backup_start", "db_backup_abort", "db_backups_delete", "db_restore")
@covers("db_backup_change_expiration", "db_import")
@holds("db_list", "db_state", "db_info backups")
@holds("db_backup_list", "db_backup_progress", "remote_volume_state")
def test_backups(shop):
    examples, cluster = shop.examples, shop.cluster
    shop.site.add_directory_store()
    examples.run("st_volume_create")
    database = databases.Database(shop.site, "shop", examples.run("db_create").output)
    database.wait_complete()
    shop.check("db_backup_start")
    examples.read_each("db_list db_state db_backup_list db_backup_progress remote_volume_state")
    examples.run("db_backup_add_schedule", enabled=False)
    examples.read("db_info backups")
    examples.run("db_backup_remove_schedule")
    [first] = database.backups()
    second = database.back_up()
    database.pause_backups()
    examples.override("db_backup_change_expiration", backup_files=first["path"])
    with examples.stale("db_backup_change_expiration"):
        cluster.output("remote_volume_remove", remote_volume_name="depot")
        shop.site.add_directory_store()
    examples.act("db_backup_change_expiration", uses=["remote_volumes/depot"])
    assert database.backups()[0]["expire"] == "2027-05-14 05:00"
    examples.override("db_backups_delete", backup_list=[first["id"]])
    shop.check("db_backups_delete")
    assert [backup["id"] for backup in database.backups()] == [second]
    with examples.stale("db_backup_abort"):
        examples.run("db_stop")
    uses = ["databases/shop"]
    examples.act("db_backup_abort", lambda _: shop.instances(), uses=uses, outcome="DECLINED")
    examples.override("db_restore", time="latest", force=True)
    shop.check("db_restore", [11, 12, 13])
    # An abort acts on the same nodes, and needs no source that answers.
    cluster.output("credential_set", name="old", user="replicator", secret=PASSWORD)
    examples.override("db_import", source=f"{own_address()}:5432", abort=True)
    shop.check("db_import")


@covers("db_add_reserve_nodes", "db_remove_reserve_nodes", "db_enlarge")
@holds("db_info reserve")
def test_a_reserve(shop):
    shop.examples.run("st_volume_create", nodes=[11, 12])
    created = shop.examples.run("db_create", nodes=[11, 12], num_active_nodes=2)
    databases.Database(shop.site, "shop", created.output).wait_complete()
    shop.check("db_add_reserve_nodes")
    assert shop.examples.read("db_info reserve")["nodes"]["reserve"] == ["n13"]
    shop.check("db_remove_reserve_nodes")
    assert shop.info()["nodes"]["reserve"] == []
    shop.examples.run("db_add_reserve_nodes")
    shop.check("db_enlarge", [13])
