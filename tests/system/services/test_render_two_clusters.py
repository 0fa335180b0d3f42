"""One state directory meets two clusters, as an image does that was built against staging."""

import pytest

from lab.render import Server
from lab.restore import back_up
from lab.servers import wait_for_state
from lab.watchers import Service


@pytest.fixture(scope="module")
def clusters(make_module_cluster):
    return make_module_cluster(), make_module_cluster()


@pytest.fixture
def staging(clusters):
    service = Service(clusters[0])
    # Production's lower revision then looks like that of a restored backup.
    for value in [*range(5), "staging"]:
        service.set(value)
    return service


@pytest.fixture
def production(clusters, staging):
    service = Service(clusters[1], paths=[staging.path])
    service.path = staging.path
    service.set("production")
    return service


@pytest.fixture
def server(staging, production, tmp_path):
    """It has the files of staging, and asks production."""
    server = Server(staging, tmp_path)
    server.render()
    server.use(production)
    return server


def test_a_service_starts_with_the_values_of_its_own_cluster(server):
    assert "warning" not in server.render("--no-reload")
    assert (server.text(), server.reloads()) == ("production", ["staging"])


def test_a_pipeline_renders_for_both_in_turn(server, staging, production):
    for service in (production, staging, production):
        server.use(service)
        server.render()
    assert server.reloads() == ["staging", "production"] * 2


def test_a_watcher_holds_nothing(server, production):
    with server.watch() as watcher:
        wait_for_state(production, "current")
        production.set("later")
        wait_for_state(production, "current")
    assert server.reloads() == ["staging", "production", "later"]
    assert "error:" not in watcher.log()


def test_a_restore_of_the_second_cluster_holds_the_files(server, production, tiebeamd):
    restore = back_up(production.cluster, tiebeamd)
    production.set("newer")
    server.render()
    restore()
    assert "the files are held" in server.render(status=1)
    assert "the files are held" in server.render("--no-reload")
    assert server.text() == "newer"


def test_a_lost_file_never_gets_the_cached_values_of_another_cluster(staging, production, tmp_path):
    server = Server(staging, tmp_path)
    server.write_template("{{ VALUE.host }}")
    staging.set({"host": "staging"})
    cache = ["--cache", tmp_path / "values"]
    server.render(*cache)
    server.file.unlink()
    server.use(production)
    assert "another cluster" in server.render("--no-reload", *cache, status=1)
    assert not server.file.exists()
