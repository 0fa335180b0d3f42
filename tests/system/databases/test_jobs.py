"""The jobs on volumes and databases: good and bad input, rights, results and secrets."""

import os
import socket
from pathlib import Path

import psycopg
import pytest
import tiebeam

from lab.cluster import PASSWORD, lacking, wait_for
from lab.databases import Database, processes_in

VOLUME = {"name": "v", "type": "data", "disk": "disk1", "size": "1 GiB", "nodes": [11, 12]}
VOLUME |= {"redundancy": 2}
DATABASE = {"db_name": "d", "data_volume_name": "pg", "nodes": [11, 12], "num_active_nodes": 2}
DATABASE |= {"mem_size": "64 MiB"}
CONFD_EXAMPLE = {
    "db_name": "MY_DATABASE",
    "version": "6.1.1",
    "data_volume_name": "pg",
    "mem_size": "2048MiB",
    "port": 8570,
    "owner": [1000, 1000],
    "nodes": [11, 12],
    "num_active_nodes": 2,
}


@pytest.fixture(scope="module")
def cluster(site):
    """It has the volume `pg`, and on it the stopped database `Taken` with the port 8563."""
    assert site.cluster.output("st_volume_create", VOLUME, name="pg") == 0
    taken = site.cluster.output("db_create", DATABASE, db_name="Taken", auto_start=False)
    assert taken["port"] == 8563
    return site.cluster


def refusal(cluster, job, params):
    """The text with which a call is refused, or its job is declined."""
    try:
        result = cluster.exec(job, params)
    except tiebeam.InvalidParameter as error:
        return f"{error} {error.hint}"
    assert not result.ok
    return result.description


def snapshot(site):
    return site.cluster.output("cluster_info")["revision"], sorted(site.disks.glob("*/*/[!.]*"))


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"type": "archive"}, "use remote_volume_add"),
        ({"disk": "ssd"}, "n11: there is no disk ssd (it has: disk1): add it to databases.disks"),
        ({"size": "900 TiB"}, "n11: `size` is 900 TiB, and the disk disk1 has "),
        ({"size": 50}, "`size`: give a number with a unit"),
        ({"name": "PG"}, "pg exists"),
        ({"name": "run"}, "run is reserved"),
        ({"name": "../x"}, "a name has 1 to 63"),
        ({"nodes": [11]}, "`redundancy` is 2, and `nodes` has 1"),
        ({"nodes": [11, "n11"]}, "node 11 twice"),
        ({"nodes": [11, 19]}, "19"),
        ({"owner": ["root"]}, "`owner`: give two numbers"),
    ],
)
def test_a_bad_volume_is_declined_before_anything_is_made(site, cluster, change, words):
    before = snapshot(site)
    assert words in refusal(cluster, "st_volume_create", VOLUME | change)
    assert snapshot(site) == before


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"version": 99}, "n11: PostgreSQL 99 is not installed, only ["),
        ({"version": 9}, "`version`: give a major version"),
        ({"mem_size": "900 TiB"}, "n11: `mem_size` is 900 TiB, and the node has "),
        ({"mem_size": "1 MiB"}, "at least 64 MiB"),
        ({"port": 8563}, "n11: the database Taken has the port 8563: give another `port`"),
        ({"port": 20003}, "n11: another program listens on the port 20003"),
        ({"port": 80}, "`port` must be from 1024"),
        ({"db_name": "taken"}, "Taken exists"),
        ({"db_name": "template1"}, "template1 is reserved"),
        ({"db_name": 'a"b'}, "a name has 1 to 63"),
        ({"db_name": "a" * 64}, "a name has 1 to 63"),
        ({"data_volume_name": "other"}, "there are pg; create one with st_volume_create"),
        ({"num_active_nodes": 3}, "`num_active_nodes` is 3, and `nodes` has 2"),
        ({"num_active_nodes": 1, "strict": True}, "`strict` needs 2 active nodes"),
        ({"params": "work_mem=lots"}, 'invalid value for parameter "work_mem": "lots"'),
        ({"params": ["work_mem=1MB", "wrok_mem=1MB"]}, 'parameter "wrok_mem"'),
        ({"params": "-work_mem=lots"}, 'invalid value for parameter "work_mem"'),
        ({"params": "fsync=off"}, "fsync cannot be set"),
        ({"params": "shared_preload_libraries=x"}, "n11: the library x is not allowed"),
        ({"params": "shared_preload_libraries=/tmp/x"}, "takes names without a path"),
        ({"access": ["host all all all trust"]}, "rule 1: the method must be"),
        ({"password": ""}, "`password`: it is empty"),
        *(
            ({name: "x"}, name)
            for name in ("ldap_server", "interfaces", "volume_quota", "maintenance")
            + ("create_new_db", "default_sys_passwd_hash", "initial_sql")
        ),
    ],
)
def test_a_bad_database_is_declined_before_anything_is_made(site, cluster, change, words):
    before = snapshot(site)
    assert words in refusal(cluster, "db_create", DATABASE | change)
    assert snapshot(site) == before


def test_a_node_that_is_offline_or_lacks_postgresql_or_a_usable_disk_is_named(site, cluster):
    node, before = site.nodes[2], snapshot(site)
    params = DATABASE | {"nodes": [11, 13]}
    own = dict(node.settings)
    node.stop()
    assert "n13: the node is offline" in refusal(cluster, "db_create", params)
    for setting, words in [
        ({"databases.programs": "/usr/share"}, "n13: PostgreSQL 15 or newer is not installed"),
        ({"databases.disks": f"disk1=/{'x' * 90}"}, "too long for a socket"),
        ({"databases.disks": "disk1=/no/such"}, "n13: /no does not exist"),
        ({"databases.disks": f"disk1={node.data}/log"}, "inside the daemon's data directory"),
    ]:
        node.settings = own | setting
        node.start()
        cluster.output("node_wait_ready", nids=[13])
        assert words in refusal(cluster, "db_create", params)
        node.stop()
    node.settings = own
    node.start()
    assert snapshot(site) == before


def test_a_volume_does_not_take_over_the_directory_of_another_service(site, cluster):
    if os.geteuid():
        lacking("root, whose files the database's user does not own")
    foreign = site.disk(site.nodes[0]) / "mail"
    (foreign / "spool").mkdir(parents=True)
    words = refusal(cluster, "st_volume_create", VOLUME | {"name": "mail"})
    assert f"n11: {foreign} exists, and does not belong to postgres" in words
    assert foreign.owner() == "root"


def test_a_database_that_cannot_start_leaves_nothing(site, cluster):
    _, folders = snapshot(site)
    failed = cluster.exec("db_create", DATABASE, params="min_wal_size=2MB")
    assert failed.name == "FAILED" and "min_wal_size" in failed.description
    assert snapshot(site)[1] == folders and cluster.output("db_list") == ["Taken"]


@pytest.mark.parametrize(
    ("job", "hint"),
    [
        ("db_snapshot_create", "db_backup_start"),
        ("db_configure_kerberos", "passwords only"),
        ("st_volume_enlarge", "databases.disks"),
        ("object_volume_add", "databases.disks"),
        ("node_add_batch", "node_token"),
        ("nodes_terminate", "db_stop"),
        ("infra_instances_add", "no cloud"),
        ("license_upload", "no licence"),
        ("update_system", "node_restart"),
    ],
)
def test_confds_other_jobs_are_refused_with_a_hint(cluster, job, hint):
    with pytest.raises(tiebeam.RpcError, match="not available") as caught:
        cluster.exec(job)
    assert hint in caught.value.hint
    assert hint in cluster.cli("exec", job, "license:", "x", check=False).stderr


def test_unknown_names_are_refused_with_those_that_exist(cluster):
    for job in ("db_start", "db_stop", "db_state", "db_info", "db_delete", "db_failover"):
        assert "there are Taken" in refusal(cluster, job, {"db_name": "nothing"})
    assert "there are pg" in refusal(cluster, "st_volume_info", {"vid": 7})


def test_volumes_have_confds_keys_warn_and_are_deleted_only_when_empty(site, cluster):
    made = cluster.exec("st_volume_create", VOLUME, redundancy=1, block_size=4096, shared=True)
    warnings = " ".join(made.check().warnings)
    assert made.output == 1 and "`block_size` is ignored" in warnings
    assert "no automatic failover" in warnings
    info = {"id": "1", "name": "v", "type": "DATA", "state": "ONLINE", "size": "1 GiB"}
    info |= {"redundancy": 1, "hdd_type": "disk1", "owner": 500, "group": 500}
    assert cluster.output("st_volume_info", vid=1) == info | {"volume_nodes": [11, 12]}
    assert [volume["name"] for volume in cluster.output("st_volume_list")] == ["pg", "v"]
    assert "the database Taken is on pg" in refusal(cluster, "st_volume_delete", {"vname": "pg"})
    stray = site.disk(site.nodes[1]) / "v/stray"
    stray.mkdir()
    assert f"n12: {stray} may be the only copy" in refusal(cluster, "st_volume_delete", {"vid": 1})
    wait_for("a problem", lambda: f"{stray} belongs to no instance" in site.problems())
    stray.rmdir()
    cluster.output("st_volume_delete", vname="v")
    assert not list(site.disks.glob("*/v"))


def test_databases_are_for_exadbadm_and_volumes_for_exastoradm(cluster):
    databases, storage = cluster.user("dba", "exadbadm"), cluster.user("sto", "exastoradm")
    assert databases.exec("db_state", {"db_name": "Taken"}).output == "setup"
    databases.exec("db_stop", {"db_name": "Taken"})
    databases.exec("st_volume_create", VOLUME)
    for client, job, params in [
        (databases, "st_volume_delete", {"vname": "v"}),
        (storage, "db_start", {"db_name": "Taken"}),
        (storage, "db_info", {"db_name": "Taken"}),
    ]:
        with pytest.raises(tiebeam.Forbidden):
            client.exec(job, params)
    storage.exec("st_volume_delete", {"vname": "v"})


def test_confds_example_gives_a_running_database_that_stops_starts_and_goes(site, cluster):
    made = cluster.exec("db_create", CONFD_EXAMPLE, params="-writeTouchInit=1 work_mem=7MB").check()
    assert len(made.warnings) == 2 and "`version` is no version of PostgreSQL" in made.warnings[0]
    database = Database(site, "MY_DATABASE", made.output)
    login = {"password": made.output["password"], "connect_timeout": 30}
    shown = "select current_setting('work_mem'), current_setting('shared_buffers')"
    with psycopg.connect(made.output["connect"], **login) as session:
        assert session.execute(shown).fetchall() == [("7MB", "512MB")]
    for options in ({"password": "wrong"}, {"sslmode": "disable", "channel_binding": "disable"}):
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(database.uri, **login | options)
    info = database.info()
    assert (info["state"], info["connectible"], info["info"]) == ("running", "Yes", "")
    assert info["connection string"] == f"{site.nodes[0].host}:8570" and info["failover_ready"]
    assert info["nodes"] == {"active": ["n11", "n12"], "reserve": [], "failed": []}
    assert (info["persistent volume"], info["config"]["owner"]) == ("pg", [1000, 1000])
    assert "use db_stop first" in refusal(cluster, "db_delete", {"db_name": "MY_DATABASE"})
    assert "has an instance of the database" in refusal(cluster, "node_remove", {"nid": 12})
    for job, params, state in [
        ("db_start", {}, "running"),
        ("db_stop", {}, "setup"),
        ("db_stop", {}, "setup"),
        ("db_start", {}, "running"),
        ("db_stop", {"force": True}, "setup"),
    ]:
        database.exec(job, **params).check()
        assert database.exec("db_state").output == state
        assert bool(processes_in(site.disks, "postgres")) == (state == "running")
    database.exec("db_delete").check()
    assert not list(site.disks.glob("*/pg/MY_DATABASE*"))
    with socket.create_server((site.nodes[0].host, 8570)):
        assert cluster.output("db_list") == ["Taken"]


def test_no_password_is_in_an_argument_a_log_or_a_record(site, cluster):
    logged = "log_statement=all log_min_duration_statement=0"
    given = "it's a \\ canary"
    made = cluster.exec("db_create", DATABASE, db_name="made", params=logged).check()
    own = cluster.output("db_create", DATABASE, db_name="given", params=logged, password=given)
    assert own["password"] is None
    psycopg.connect(own["connect"], password=given, connect_timeout=30).close()
    passfiles = site.disks.glob("*/pg/*/pgpass")
    secrets = {path.read_text().split(":")[-1].strip() for path in passfiles}
    secrets |= {made.output["password"], "canary"}
    assert len(secrets) >= 4 and PASSWORD not in secrets
    places = [*cluster.folder.rglob("*"), *site.disks.glob("*/pg/*/log/*")]
    places += [*site.disks.glob("*/pg/*/*.conf"), *site.disks.glob("*/pg/*/*.json")]
    for pid in processes_in(site.disks):
        places += [Path(f"/proc/{pid}/cmdline"), Path(f"/proc/{pid}/environ")]
    texts = {"info": str(cluster.client.info(made.job_id)).encode()}
    texts["config"] = str(cluster.client.config_get("databases")).encode()
    for path in places:
        try:
            texts[path] = path.read_bytes() if path.is_file() else b""
        except OSError:
            continue
    assert not [(at, s) for at, text in texts.items() for s in secrets if s.encode() in text]
