"""`db_configure` with `version`, between two real major versions of PostgreSQL."""

import shutil

import pytest

from lab.databases import Writers, shared_folder
from lab.neighbour import prepared, printed_by

OLD, NEW = "17", "18"


@pytest.fixture
def programs():
    """The directories of both versions, in a folder that the user `postgres` can read."""
    if not shutil.which("micromamba"):
        pytest.skip(f"micromamba is missing, which installs PostgreSQL {OLD} and {NEW}")
    with shared_folder() as folder:
        for version in (OLD, NEW):
            packages = prepared("postgresql") / f"{version}.txt"
            create = ["micromamba", "create", "--offline", "-qy", "-p", folder / version]
            printed_by(*create, "--file", packages, timeout=280)
        yield [str(folder / version / "bin") for version in (OLD, NEW)]


def test_an_upgrade_keeps_every_acknowledged_commit(programs, make_site):
    def use_programs(site, _):
        for node in site.nodes:
            node.settings["databases.programs"] = ",".join(programs)

    site = make_site(prepare=use_programs)
    shop = site.create(version=OLD)
    first, *_ = shop.wait_complete()
    shop.sql("create table procedures (name regproc)")
    upgrade = {"db_name": "shop", "version": NEW}
    with Writers(shop) as writers:
        site.kill_node(first)
        shop.primary(other_than=first)
        site.start_nodes(first)
        shop.wait_complete()
        assert "db_stop" in shop.refusal("db_configure", version=NEW)

        shop.exec("db_stop").check()
        refusal = shop.refusal("db_configure", version=NEW)
        assert "procedures.name" in refusal
        print(refusal)
        shop.exec("db_start").check()
        assert shop.setting("server_version").startswith(OLD)
        shop.sql("drop table procedures")

        checked = site.cluster.client.exec("db_configure", upgrade, dry_run=True).output
        assert checked["check"] == "Clusters are compatible"
        print(checked)
        writers.wait_for_commit()
        before = len(writers.acknowledged)
        shop.exec("db_stop").check()
        site.cluster.output("db_configure", upgrade)
        shop.exec("db_start").check()
        writers.wait_for_commit()
        second, *_ = shop.wait_complete()
        site.kill_node(second)
        shop.primary(other_than=second)
        writers.wait_for_commit()
        site.start_nodes(second)
    assert not writers.lost()
    versions = [shop.setting("server_version", node) for node in site.nodes]
    assert all(version.startswith(NEW) for version in versions)
    print(
        f"{OLD} to {versions}: {before} commits before, {len(writers.acknowledged)} in all, 0 lost"
    )
    assert "only by db_restore" in shop.refusal("db_configure", version=OLD)
