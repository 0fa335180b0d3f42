"""Running clients follow their CA file, and learn no CA from the cluster."""

import asyncio
import shutil

import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, Cluster, program, wait_for
from lab.follower import following
from lab.releases import daemon_of
from lab.render import Server
from lab.watchers import Service, wait_for_watchers
from rotation.authorities import FORWARD, Rotation, accept_client_certificates, ca_files

pytestmark = pytest.mark.long


def restart_all(cluster):
    for node in cluster.nodes:
        node.restart()


@pytest.mark.parametrize("size", [1, 3])
def test_python_reads_a_changed_file_before_a_new_connection(make_cluster, tmp_path, size):
    cluster = make_cluster(size)
    node, rotation = cluster.nodes[0], Rotation(cluster)
    cluster.ca_file, forgotten = tmp_path / "ca.crt", tmp_path / "forgotten.crt"
    for file in (cluster.ca_file, forgotten):
        file.write_text(rotation.pem)
    login = {"user": "admin", "password": PASSWORD, "timeout": PATIENCE}
    blocking = cluster.connect()
    awaited = tiebeam.AsyncClient(node.url, ca=cluster.ca_file, **login)

    def assert_all_reconnect(value):
        restart_all(cluster)
        cluster.client.config_set("app/step", value)
        assert blocking.config_get("app/step") == value
        assert runner.run(awaited.config_get("app/step")) == value

    with (
        asyncio.Runner() as runner,
        tiebeam.Client(node.url, ca=forgotten, **login) as behind,
    ):
        for step in FORWARD:
            rotation.take(step)
            cluster.ca_file.write_text(rotation.pem)
            assert_all_reconnect(f"after {step}")
            if step == "prepare":
                assert behind.exec("cert_info").output["rotation"]["ca"] == rotation.pem
        with pytest.raises(tiebeam.CertificateRejected):
            behind.config_get("app/step")
        forgotten.write_text(rotation.pem)
        assert behind.config_get("app/step") == "after finish"

        cluster.ca_file.write_text(rotation.pem[:200])
        assert_all_reconnect("while the file is being copied")
        cluster.ca_file.unlink()
        assert_all_reconnect("without the file")

        # A CA that has left the file is no longer trusted.
        cluster.ca_file.write_text(rotation.seen[0].pem)
        restart_all(cluster)
        with pytest.raises(tiebeam.CertificateRejected):
            blocking.config_get("app/step")
        with pytest.raises(tiebeam.CertificateRejected):
            runner.run(awaited.config_get("app/step"))
        runner.run(awaited.aclose())


@pytest.mark.parametrize("has", ["the new CA", "the old CA alone"])
@pytest.mark.parametrize("size", [1, 3])
def test_rust_reads_a_changed_file_before_a_new_connection(make_cluster, tmp_path, has, size):
    cluster = make_cluster(size)
    rotation = Rotation(cluster)
    cluster.client.config_set("app/step", "before")
    file = tmp_path / "ca.crt"
    file.write_text(rotation.pem)
    # Unlike `render`, this command keeps one client.
    with following(cluster, "config", "get", "app/step", "--wait", "--ca", file) as waiting:
        wait_for_watchers(cluster, 1)
        rotation.take(*FORWARD)
        for text in (rotation.pem, rotation.pem[:200]):
            file.write_text(text)
            restart_all(cluster)
            wait_for_watchers(cluster, 1)
        if has == "the old CA alone":
            file.write_text(rotation.seen[0].pem)
        restart_all(cluster)
        cluster.client.config_set("app/step", "after the rotation")
        assert ("after the rotation" if has == "the new CA" else "certificate") in waiting.until()


@pytest.mark.parametrize("language", ["Python", "Rust"])
def test_a_connected_client_goes_on_with_its_new_certificate(make_cluster, tmp_path, language):
    cluster = make_cluster()
    accept_client_certificates(cluster)
    [node], rotation, service = cluster.nodes, Rotation(cluster), Service(cluster)
    pair = rotation.signer.issue(tmp_path)

    def rotate(check):
        for step in FORWARD:
            rotation.take(step)
            service.set(step)
            check(step)
            if step == "prepare":
                for new, file in zip(rotation.trusted[1].issue(tmp_path), pair, strict=True):
                    shutil.copy(new, file)

    def read(value):
        assert client.config_get(service.path) == value

    if language == "Python":
        with tiebeam.Client(node.url, ca=cluster.ca_file, cert=pair, timeout=PATIENCE) as client:
            rotate(read)
    else:
        server = Server(service, tmp_path)
        del server.environment["TIEBEAM_TOKEN_FILE"]
        service.set("before")
        with server.watch("--cert", pair[0], "--key", pair[1]) as renderer:
            rotate(lambda value: renderer.wait_until(value, lambda: server.text() == value))


@pytest.mark.released
@pytest.mark.older_release
def test_data_of_level_21_rotates_under_its_renderer(tmp_path):
    older = daemon_of("TIEBEAM_6808C253")
    cluster = Cluster(tmp_path, 3)
    first, second, demoted = cluster.nodes
    for node in cluster.nodes:
        node.program = older

    def upgrade(node):
        node.program = program("tiebeamd")
        node.restart()
        cluster.output("node_wait_ready", nids="all")

    with cluster, Service(cluster) as service:
        rotation, server = Rotation(cluster), Server(service, tmp_path)
        rotation.wait_until_followed()
        cluster.output("node_demote", nid=demoted.id)
        server.argv[0] = older.with_name("tiebeam")
        service.set("before")
        with server.watch() as renderer:
            renderer.wait_for_log("changed:")
            upgrade(demoted)
            upgrade(first)
            cluster.output("master_change", nids=[first.id])
            assert "ca.key" in ca_files(demoted)
            upgrade(second)
            wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
            rotation.wait_until_followed()
            rotation.take(*FORWARD)
            for node in cluster.nodes:
                node.restart()
            service.set("after")
            renderer.wait_until("the new value", lambda: server.text() == "after")
