"""`db_configure new_superuser_password`."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from lab.cluster import PASSWORD, program, wait_for
from lab.databases import Writers, open_site, paused
from lab.releases import daemon_of
from rotation.sessions import epoch_of, is_open, log_in, streams, wait_until_refused

CHANGE = {"db_name": "shop", "new_superuser_password": True}


@pytest.fixture
def shop(tmp_path):
    with open_site(tmp_path) as site:
        yield site.create()


def old_secrets(cluster):
    return cluster.output("cert_info")["cluster_key"]["old_secrets"]


def password_on(shop, node):
    return (shop.folder(node) / "pgpass").read_text().strip().split(":", 4)[4]


def opens(shop, node, password):
    try:
        log_in(shop, node, password).close()
    except psycopg.OperationalError as error:
        assert "password authentication failed" in str(error)
        return False
    return True


def assert_replaced(shop, nodes, old):
    """Returns the new password."""
    [new] = {password_on(shop, node) for node in nodes}
    for node in nodes:
        assert not opens(shop, node, old) and opens(shop, node, new), node.name
    return new


def wait_until_replaced(shop, old, synchronous=True):
    nodes = shop.wait_complete(synchronous)
    wait_for("the old password's end", lambda: not any(opens(shop, it, old) for it in nodes))
    return assert_replaced(shop, nodes, old)


def test_the_password_changes_under_writers_and_nothing_restarts(shop):
    cluster, nodes = shop.cluster, shop.wait_complete()
    old, servers = password_on(shop, nodes[0]), [shop.postmaster(node) for node in nodes]
    cluster.client.exec("db_configure", CHANGE, dry_run=True)
    cluster.output("db_configure", CHANGE, new_superuser_password=False)
    assert all(opens(shop, node, old) for node in nodes)
    with Writers(shop) as writers:
        cluster.output("cluster_key_rotate")
        cluster.output("db_configure", CHANGE)
        new = assert_replaced(shop, nodes, old)
        writers.wait_for_commit()
    assert not writers.errors and not writers.lost()
    assert [shop.postmaster(node) for node in nodes] == servers
    # That secret also has admin's first password.
    assert old_secrets(cluster) == ["databases/shop/passwords"]
    shop.exec("db_configure", password=PASSWORD).check()
    assert not old_secrets(cluster)
    assert "database_repaired" not in str(shop.events())
    texts = [node.log() for node in nodes] + [cluster.cli("what-happened", "--json").stdout]
    texts += [log.read_text() for log in shop.site.disks.glob("*/*/*/log/*.log")]
    assert not any(new in text for text in texts)


def test_old_connections_end_unless_they_are_of_a_member_or_a_bystander(shop):
    cluster, (primary, standby, leaving) = shop.cluster, shop.wait_complete()
    cluster.output("master_change", nids=[primary.id])
    epoch, old, first = epoch_of(shop), password_on(shop, primary), streams(shop, primary)

    def wait_for_new_stream(node, before):
        gone = (None, before[node.name])
        wait_for("a new stream", lambda: streams(shop, primary).get(node.name) not in gone)

    def change():
        """Returns the warnings."""
        before = streams(shop, primary)
        warnings = cluster.exec("db_configure", CHANGE).check().warnings
        wait_for_new_stream(standby, before)
        writers.wait_for_commit()
        return str(warnings)

    with Writers(shop) as writers:
        with (
            ThreadPoolExecutor() as pool,
            shop.connect() as other_role,
            log_in(shop, primary, old) as on_primary,
            log_in(shop, standby, old) as on_standby,
        ):
            other_role.execute("select pg_advisory_lock(1)")
            on_socket = pool.submit(shop.superuser, "select pg_advisory_lock(1)", primary)
            wait_for("its wait", lambda: shop.sql("select 1 from pg_locks where not granted"))
            change()
            wait_for("the sessions' end", lambda: not is_open(on_primary) + is_open(on_standby))
            wait_for_new_stream(leaving, first)
            other_role.execute("select pg_advisory_unlock(1)")
            on_socket.result()

        # Its PostgreSQL goes on, and does not learn the next passwords.
        leaving.kill9()
        stream = streams(shop, primary)[leaving.name]
        with log_in(shop, primary, password_on(shop, primary)) as session:
            assert f"{leaving.name} is offline: its instance follows" in change()
            wait_for("the session's end", lambda: not is_open(session))
        assert streams(shop, primary)[leaving.name] == stream

        cluster.output("node_remove", nid=leaving.id, force=True)
        warnings = change()
        assert f"node {leaving.id} was removed" in warnings
        assert f"{leaving.id} is offline" not in warnings
        wait_until_refused(shop, leaving)
        shop.insert(1, 1)
        assert list(streams(shop, primary)) == [standby.name]
        assert not shop.superuser("select n from numbers where n = 1", leaving)
        shop.exec("db_suspend_nodes", node_list=[leaving.id]).check()
        writers.wait_for_commit()
    assert not writers.errors and not writers.lost()
    assert epoch_of(shop) == epoch


@pytest.mark.long
def test_a_failover_during_the_change_with_a_standby_off(shop):
    site, cluster = shop.site, shop.cluster
    primary, standby, absent = shop.wait_complete()
    old = password_on(shop, primary)
    cluster.output("master_change", nids=[primary.id])
    with Writers(shop) as writers:
        site.kill_node(absent)
        wait_for("it is offline", lambda: cluster.output("node_state")[str(absent.id)] == "offline")
        writers.wait_for_commit()
        # The next primary has the old password in its catalog, and the new one in its file.
        with paused(shop.titled(primary, "walsender")):
            job_id = cluster.start("db_configure", CHANGE)
            wait_for("the new file", lambda: password_on(shop, standby) != old)
            wait_for("the altered role", lambda: not opens(shop, primary, old))
            assert opens(shop, standby, old)
            site.kill_node(primary)
        site.start_nodes(absent)
        successor = shop.primary(other_than=primary)
        cluster.result(job_id).check()
        new = assert_replaced(shop, [successor], old)
        writers.wait_for_commit()
        site.start_nodes(primary)
        assert wait_until_replaced(shop, old) == new == password_on(shop, primary)
    assert not writers.lost()


@pytest.mark.long
def test_a_standby_misses_two_changes_and_a_removed_node_the_third(shop):
    site, cluster = shop.site, shop.cluster
    primary, standby, absent = shop.wait_complete()
    first = password = password_on(shop, primary)
    cluster.output("master_change", nids=[primary.id])
    site.kill_node(absent)
    for _ in range(2):
        assert absent.name in str(cluster.exec("db_configure", CHANGE).check().warnings)
        password = assert_replaced(shop, [primary, standby], password)
    site.start_nodes(absent)
    assert wait_until_replaced(shop, first) == password

    site.kill_node(absent)
    wait_for("it is offline", lambda: cluster.output("node_state")[str(absent.id)] == "offline")
    removal = cluster.exec("node_remove", nid=absent.id, force=True).check()
    assert "new_superuser_password" in str(removal.warnings)
    cluster.output("db_configure", CHANGE)
    assert_replaced(shop, [primary, standby], password_on(shop, absent))


@pytest.mark.long
def test_a_restore_does_not_bring_the_old_password_back(tmp_path):
    with open_site(tmp_path, 1) as site:
        site.add_directory_store()
        shop = site.create(redundancy=1)
        old, backup = password_on(shop, shop.primary()), shop.back_up()
        site.cluster.output("db_configure", CHANGE)
        new = assert_replaced(shop, site.nodes, old)
        shop.exec("db_stop").check()
        shop.exec("db_restore", backup_id=backup).check()
        assert assert_replaced(shop, site.nodes, old) == new


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_a_database_that_release_6808c253_has_started(tmp_path):
    def use_older(site, _):
        for node in site.nodes:
            node.program = daemon_of("TIEBEAM_6808C253")

    with open_site(tmp_path, 2, prepare=use_older) as site:
        cluster, shop = site.cluster, site.create()
        first, last = shop.wait_complete()
        old = password_on(shop, first)
        first.program = last.program = program("tiebeamd")
        first.restart()
        cluster.output("node_wait_ready", nids="all")
        last.restart()
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
        nodes = shop.wait_complete()
        cluster.output("db_configure", CHANGE)
        assert_replaced(shop, nodes, old)
