"""Three nodes with the large configuration of `large.py`: what works, and what it costs.

The tests share one cluster, and `-k` may pick any of them. Without a good import, the values come
by `config_merge`. TIEBEAM_LARGE_SCALE multiplies the numbers of services and of changes.
TIEBEAM_EVERYDAY_ROUNDS is the number of calls for each median, 3 by default. A median leaves out
work that a node puts off, such as writing `cluster.yaml`.
The nodes have the product's time for an election, 1 s, so run nothing else meanwhile.
"""

import contextlib
import json
import os
from types import SimpleNamespace

import pytest
import tiebeam
from playwright.sync_api import expect

from lab.browser import Profile, button, card, launcher, row, search, visit
from lab.cluster import PASSWORD, PATIENCE, QUICK_ELECTIONS, Cluster, wait_for
from lab.watchers import metrics
from limits import large
from limits.everyday import ROWS
from limits.everyday_meter import Site, Table, measure
from limits.grown import take_snapshot
from limits.large import LIMIT_S, NAMES, PATH, assert_whole, config, export, services
from limits.load import make_changes, wait_idle
from limits.phases import Phases
from rotation.test_cluster_key import statuses
from waiting.test_speed import compare_with_last_release, single_changes

pytestmark = pytest.mark.bench
CHANGES = round(5000 * large.SCALE)
EVERYDAY_ROUNDS = int(os.environ.get("TIEBEAM_EVERYDAY_ROUNDS", 3))
MIB = 1 << 20
FIRST, LAST = NAMES[0], NAMES[-1]


# This comes first, so that the large cluster does not run beside it.
@pytest.mark.skipif(not os.environ.get("TIEBEAM_OLDER"), reason="needs TIEBEAM_OLDER")
@pytest.mark.parametrize(("load", "count"), [(single_changes, 100), (make_changes, 400)])
def test_a_plain_change_in_a_small_cluster_beside_the_last_release(tmp_path_factory, load, count):
    compare_with_last_release(tmp_path_factory, load, count, size=3)


@pytest.fixture(scope="module")
def site(make_module_cluster):
    """The everyday commands' subjects are older than the services, as are the schemas."""
    site = Site(make_module_cluster(3, settings=QUICK_ELECTIONS))
    large.add_schemas(site.cluster)
    return site


@pytest.fixture(scope="module")
def phase(site):
    phases = Phases(site.cluster)
    print(f"\n{phases.head}", end="")
    yield phases
    print(f"\n\n{phases}")


@pytest.fixture(scope="module")
def progress():
    return SimpleNamespace(is_imported=False)


@pytest.fixture(scope="module")
def cluster(site, phase, progress):
    """The cluster with all values."""
    if not progress.is_imported:
        with phase("merges instead of the import"):
            large.add_values(site.cluster)
    size = metrics(site.cluster, site.cluster.master())["config_bytes"] / MIB
    values = sum(map(len, services().values()))
    print(f"\n{size:.1f} MiB, with {values:,} values below {len(NAMES):,} services", end=" ")
    return site.cluster


def follower_of(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master and node.running)


def assert_serves_the_last_service(cluster, node):
    """Each node answers `values` from its own copy."""
    login = {"user": "admin", "password": PASSWORD, "timeout": PATIENCE}
    with tiebeam.Client(node.url, ca=cluster.ca_file, **login) as client:
        answer = client.call("values", [{"paths": [f"{PATH}/{LAST}"]}])
    assert services()[LAST]["item50"] in str(answer)


def test_an_import(site, phase, progress, tmp_path):
    file = tmp_path / "services.json"
    file.write_text(json.dumps(services(), separators=",:"))
    with phase(f"import of {file.stat().st_size / MIB:.1f} MiB", neighbour=True):
        config(site.cluster, "import", file, "--path", PATH, "--yes")
        progress.is_imported = True
    stored = site.cluster.client.config_get(f"{PATH}/{LAST}")
    assert stored["password"] != services()[LAST]["password"], "the secret is in clear"


def test_an_export_equals_the_import(cluster, phase):
    with phase("export", neighbour=True):
        exported = export(cluster)
    assert_whole(exported)


def test_a_snapshot(cluster, phase):
    with phase("changes until a snapshot", neighbour=True):
        size = take_snapshot(cluster, cluster.master()).stat().st_size
    print(f"\nthe snapshot has {size / MIB:.1f} MiB", end=" ")


@pytest.fixture
def only_three_afterwards(cluster, phase):
    yield
    for node in cluster.nodes[3:]:
        cluster.nodes.remove(node)
        node.close()
        login = cluster.client.login().token
        with phase("removal, and a new cluster key"):
            cluster.output("node_remove", nid=node.id)
            wait_for("the end of logins", lambda it=login: statuses(cluster, it) == {401})


@pytest.mark.usefixtures("only_three_afterwards")
def test_a_join(cluster, phase):
    def size_on(node):
        return metrics(cluster, node)["config_bytes"]

    with phase("join", neighbour=True) as new:
        new.append(learner := cluster.add_learner(LIMIT_S))
    wait_for("the same size", lambda: size_on(learner) == size_on(cluster.master()))
    assert_serves_the_last_service(cluster, learner)


def test_a_backup_and_its_restore(cluster, phase, tiebeamd, tmp_path):
    backup = [tmp_path / "backup.tar", "--passphrase-file", cluster.password_file]
    with phase("backup"):
        tiebeamd("backup", "--data", cluster.master().data, "--to", *backup)
    print(f"\nthe backup has {backup[0].stat().st_size / MIB:.1f} MiB", end=" ")

    restored = Cluster(tmp_path)
    restored.password_file = cluster.password_file
    with contextlib.closing(restored.nodes[0]) as node:
        with phase("restore and start") as new:
            new.append(node)
            tiebeamd("restore", "--from", *backup, node=node)
            node.start()
        assert_whole(export(restored))


def test_the_page_values_of_the_console(cluster, phase):
    with launcher() as launch, contextlib.closing(Profile(launch())) as profile:
        page = profile.open(cluster.master(), "start")
        values = card(page, "Values")
        with phase("console: Values"):
            visit(page, "config")
            expect(button(values, "app")).to_be_visible()
        with phase("console: all services"):
            visit(page, f"config/{PATH}")
            expect(button(values, FIRST)).to_be_visible()
        with phase("console: unfolding one"):
            button(values, f"Keys of {PATH}/{FIRST}").click()
            expect(row(values, "item50")).to_contain_text(services()[FIRST]["item50"][:40])
        with phase("console: search"):
            search(page, LAST)
            expect(found := button(card(page, "Paths"), f"{PATH}/{LAST}")).to_be_visible()
        with phase("console: one service"):
            found.click()
            expect(row(values, "item50")).to_contain_text(services()[LAST]["item50"][:40])
            expect(row(values, "password")).to_contain_text("secret")


@pytest.fixture(scope="module")
def changed(site, cluster):
    """The revision before the changes, and each changed value by its service and key."""
    return SimpleNamespace(before=site.revision(), values=[])


def make_small_changes(cluster, changed):
    """Makes those that are missing, one at a time: a queue of them would hide the node's stalls."""
    for number in range(len(changed.values), CHANGES):
        name, key = NAMES[number % len(NAMES)], f"item{number // len(NAMES):02}"
        cluster.client.config_set(f"{PATH}/{name}/{key}", f"change {number}")
        changed.values.append((name, key))


def test_many_small_changes(cluster, phase, changed):
    with phase(f"{CHANGES:,} changes", neighbour=True):
        make_small_changes(cluster, changed)


def test_a_value_at_an_old_revision(cluster, phase, changed):
    make_small_changes(cluster, changed)
    name, key = changed.values[0]
    with phase("a value before the changes"):
        printed = config(cluster, "get", f"{PATH}/{name}/{key}", "--revision", changed.before)
    assert printed.strip() == services()[name][key]


def test_a_rollback_across_the_changes(site, cluster, phase, changed):
    make_small_changes(cluster, changed)
    with phase(f"rollback of {site.revision() - changed.before:,} revisions"):
        config(cluster, "rollback", changed.before, "--yes")
    assert_whole(export(cluster))


def test_a_restart(cluster, phase):
    node = follower_of(cluster)
    with phase(f"before the stop of {node.name}"):
        wait_idle(node, PATIENCE)
    with phase(f"restart of {node.name}"):
        node.restart()
    assert_serves_the_last_service(cluster, node)


@pytest.fixture(scope="module")
def everyday(site, cluster, phase, make_module_cluster):
    """Measures a command here and on three nodes that have only the subjects."""
    small, table = Site(make_module_cluster(3, settings=QUICK_ELECTIONS)), Table()

    def compare(command):
        table.add(command.name, measure(small, site, command, EVERYDAY_ROUNDS))
        print(f"\n{table.line(command.name)}", end=" ", flush=True)

    with phase("everyday commands"):
        print(f"\n\n{table.HEAD}", end="")
        yield compare
    print(f"\n\n{table}")


# These come last, because they leave a schema at `app`.
@pytest.mark.parametrize("command", ROWS, ids=lambda command: command.name)
def test_an_everyday_command(everyday, command):
    everyday(command)
