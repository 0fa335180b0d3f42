"""Backups in a store that has a passphrase."""

import subprocess

import pytest
import tiebeam

from lab.cluster import need
from sign_on.logins import files_with

PASSPHRASE = "correct horse # battery = 7"
ROW = "a row that nobody else may read"


def add_store(site, folder, **passphrase):
    volume = {"remote_volume_name": "depot", "vol_type": "file", "url": f"file://{folder}"}
    site.cluster.output("remote_volume_add", volume | passphrase)


def files_with_row(store):
    def has_row(path):
        unpacked = subprocess.run([need("zstd"), "-dcf", path], capture_output=True).stdout
        return ROW.encode() in unpacked + path.read_bytes()

    return [path for path in store.rglob("*") if path.is_file() and has_row(path)]


def back_up_rows(site, **passphrase):
    """One row is in the backup, and one only in the archive. Returns the store and the backup."""
    store = site.add_directory_store(**passphrase)
    shop = site.create(redundancy=1)
    shop.sql(f"create table notes as select '{ROW}' as note")
    backup = shop.back_up()
    shop.sql(f"insert into notes values ('{ROW}')")
    shop.exec("db_stop").check()
    return store, backup


def restore(site, rescue, store, backup, **passphrase):
    add_store(site, store, **passphrase)
    return rescue.exec("db_restore", backup_id=backup)


def test_the_store_and_its_passphrase_are_all_that_a_new_cluster_needs(make_site):
    lost = make_site(1)
    store, backup = back_up_rows(lost, passphrase=PASSPHRASE)
    assert len(list(store.rglob("*.zst"))) > 1 and not files_with_row(store)
    assert lost.cluster.output("remote_volume_info", remote_volume_name="depot")["encrypted"]
    lost.kill_node(*lost.nodes)
    site = make_site(1)
    rescue = site.create_empty("rescue", redundancy=1, auto_start=False)
    for given, why in [({}, "are encrypted"), ({"passphrase": "another passphrase"}, "is wrong")]:
        assert why in restore(site, rescue, store, backup, **given).description
        site.cluster.output("remote_volume_remove", remote_volume_name="depot")
    restore(site, rescue, store, backup, passphrase=PASSPHRASE).check()
    assert {row[0] for row in rescue.sql("select note from notes")} == {ROW}
    data = [
        path for path in files_with(site.cluster, PASSPHRASE) if site.nodes[0].data in path.parents
    ]
    assert not data


def test_a_store_with_plain_backups_takes_no_passphrase(make_site):
    site = make_site(1)
    store, _ = back_up_rows(site)
    assert files_with_row(store)
    site.cluster.output("remote_volume_remove", remote_volume_name="depot")
    for unfit in ("short", f" {PASSPHRASE}"):
        with pytest.raises(tiebeam.InvalidParameter, match="12 characters"):
            add_store(site, store, passphrase=unfit)
    add_store(site, store, passphrase=PASSPHRASE)
    other = site.create("other", redundancy=1)
    failed = other.exec("db_backup_start", backup_volume_name="depot", level=0)
    assert "made without one" in failed.description


def test_a_restore_without_secrets_writes_nothing_in_clear(make_site, tiebeamd, tmp_path):
    site = make_site(1)
    [node], store = site.nodes, site.add_directory_store(passphrase=PASSPHRASE)
    tiebeamd("backup", "--data", node.data, "--to", tmp_path / "backup", "--without-secrets")
    node.stop()
    node.data.rename(node.folder / "unused")
    tiebeamd("restore", "--from", tmp_path / "backup", "--without-secrets", node=node)
    node.start()
    site.cluster.client = site.cluster.connect()
    failed = site.create(redundancy=1).exec("db_backup_start", backup_volume_name="depot", level=0)
    assert "cannot read the volume's passphrase" in failed.description and not list(store.iterdir())
