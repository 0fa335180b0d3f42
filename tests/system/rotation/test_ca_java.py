"""The manual's step for a trust store of Java, with the real `keytool`."""

import subprocess

import pytest

from lab.cluster import PATIENCE, PORT, need
from lab.neighbour import printed_by
from rotation.authorities import Rotation

pytestmark = pytest.mark.long

PASSWORD = "changeit"
# Without the first, Java leaves a folder in /tmp.
JAVA_OPTIONS = ["-XX:-UsePerfData", "-XX:TieredStopAtLevel=1"]
HANDSHAKE = """
class Handshake {
    public static void main(String[] place) throws Exception {
        var factory = javax.net.ssl.SSLSocketFactory.getDefault();
        try (var line = factory.createSocket(place[0], Integer.parseInt(place[1]))) {
            ((javax.net.ssl.SSLSocket) line).startHandshake();
        }
    }
}
"""


def test_a_second_alias_carries_a_trust_store_through_the_rotation(make_cluster, tmp_path):
    cluster = make_cluster()
    node, rotation = cluster.nodes[0], Rotation(cluster)
    source = tmp_path / "Handshake.java"
    source.write_text(HANDSHAKE)

    def keytool(store, *words):
        options = ["-keystore", tmp_path / store, "-storepass", PASSWORD, "-noprompt"]
        printed_by(need("keytool"), *(f"-J{one}" for one in JAVA_OPTIONS), *words, *options)

    def add(store, alias, file):
        keytool(store, "-importcert", "-alias", alias, "-file", node.data / "keys" / file)

    def verifies(store):
        argv = [need("java"), *JAVA_OPTIONS, f"-Djavax.net.ssl.trustStore={tmp_path / store}"]
        argv += [f"-Djavax.net.ssl.trustStorePassword={PASSWORD}", source, node.host, str(PORT)]
        ended = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE)
        assert ended.returncode == 0 or "PKIX" in ended.stderr, ended.stderr
        return ended.returncode == 0

    add("by-the-manual", "first", "ca.crt")
    rotation.take("prepare")
    add("by-the-manual", "second", "ca.crt.next")
    add("of-one-file", "both", "ca.crt")
    assert verifies("by-the-manual")
    rotation.take("switch")
    assert verifies("by-the-manual") and not verifies("of-one-file")
    rotation.take("finish")
    keytool("by-the-manual", "-delete", "-alias", "first")
    assert verifies("by-the-manual")
