"""Firmware from a yum repository that createrepo_c has made."""

import contextlib
import gzip
import hashlib
import re
import shutil
import subprocess

import pytest

from lab.cluster import need, own_address
from lab.neighbour import certificate, printed_by, serving
from lab.packages import described, write_rpm
from lab.site import open_site
from lab.transcript import Terminal

NGINX = """daemon off; master_process off; pid nginx.pid; events {{}}
http {{ access_log off; server {{ listen {host}:8080 {tls}; root {root}; }} }}"""
TLS = "ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem"
BOTH = ["image", "image-2.41"]


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rpm")
    for version in ("2.30", "2.41"):
        write_rpm(folder / f"ilo5-{version}.rpm", described("image", "DL360", "BMC", version))
    write_rpm(folder / "tools.rpm", {"package.json": b'{"name": "tools", "version": "1"}'})
    return folder


@pytest.fixture
def repository(rack, packages):
    shutil.copytree(packages, rack.folder / "Packages")
    return rack.folder


def index(repository, *options):
    printed_by(need("createrepo_c"), "--no-database", *options, repository)


def rewrite_primary(repository, edit):
    """Replaces the list of packages by `edit` of its text, with a right checksum."""
    [primary] = repository.glob("repodata/*primary.xml.gz")
    old, new = primary.read_bytes(), edit(gzip.decompress(primary.read_bytes()))
    primary.write_bytes(new)
    repomd = repository / "repodata/repomd.xml"
    sums = [f">{hashlib.sha256(it).hexdigest()}<" for it in (old, new)]
    repomd.write_text(repomd.read_text().replace(*sums))


def zstd(content):
    return subprocess.run([need("zstd")], input=content, capture_output=True, check=True).stdout


@contextlib.contextmanager
def nginx(folder, root, https=False):
    """Yields the URL of `root`. With `https`, the folder gets the file `authority.pem`."""
    host, settings = own_address(), folder / "nginx.conf"
    if https:
        certificate(folder, host)
    settings.write_text(NGINX.format(host=host, root=root, tls=TLS if https else ""))
    argv = [need("nginx"), "-p", folder, "-c", settings, "-e", "stderr"]
    with serving(argv, folder / "nginx.log", (host, 8080)):
        yield f"{'https' if https else 'http'}://{host}:8080"


@pytest.mark.parametrize("compression", ["gz", "xz", "zstd"])
def test_every_version_is_loaded_once(rack, repository, tmp_path, compression):
    index(repository, "--general-compress-type", compression.replace("zstd", "gz"))
    if compression == "zstd":
        rewrite_primary(repository, zstd)
    with nginx(tmp_path, repository) as server:
        url = f"{server}/repodata/repomd.xml"
        print(rack.cluster.cli("firmware", "image", "load", url, "--dry-run").stdout)
        assert not rack.images()
        print(rack.cluster.cli("firmware", "image", "load", url).stdout)
    assert {name: it["version"] for name, it in rack.images().items()} == {
        "image": "2.30",
        "image-2.41": "2.41",
    }
    again = rack.load("repodata/repomd.xml")
    assert again == {"added": [], "known": BOTH, "refused": {}, "skipped": 1}


@pytest.mark.long
def test_the_transcript_of_a_load_from_nginx_over_https(rack, packages, tmp_path):
    repository = tmp_path / "www/repository/shasta-firmware"
    repository.mkdir(parents=True)
    shutil.copy(packages / "tools.rpm", repository)

    def publish(name, version):
        write_rpm(repository / f"{name}.rpm", described(name, "DL360", "BMC", version))
        index(repository)

    trusting = {"SSL_CERT_FILE": tmp_path / "authority.pem", "NO_PROXY": "*"}
    with (
        nginx(tmp_path, tmp_path / "www", https=True) as server,
        open_site(tmp_path, environment=trusting) as site,
    ):
        url = f"{server}/repository/shasta-firmware/repodata/repomd.xml"
        publish("ilo5_230", "2.30")
        assert "certificate" in rack.refusal(url), "that site trusts another authority"
        site.cluster.cli("firmware", "image", "load", url)
        publish("ilo5_241", "2.41")
        shown = Terminal(site.cluster.cli_environment())(f"tiebeam firmware image load {url}")
    assert shown == "added:\n- ilo5_241\nknown:\n- ilo5_230\nrefused: {}\nskipped: 1\n"


def test_a_repository_over_https_may_have_source_packages(rack, repository, https):
    index(repository)
    rewrite_primary(repository, lambda text: text.replace(b"<arch>noarch<", b"<arch>src<", 1))
    files = (path for path in repository.rglob("*") if path.is_file())
    https.files = {f"r/{path.relative_to(repository)}": path.read_bytes() for path in files}
    loaded = rack.load(f"{https.url}/r/repodata/repomd.xml")
    assert len(loaded["added"]) + loaded["skipped"] == 3
    assert len([read for read in https.reads if read.endswith(".rpm")]) == 2


@pytest.mark.parametrize(
    ("location", "why"),
    [
        ('href="Packages/tools.rpm"', "SHA-256"),
        ('href="../ilo5-2.41.rpm"', "inside the repository"),
        ('href="%2e%2e/ilo5-2.41.rpm"', "inside the repository"),
        ('href="https://mirror.invalid/ilo5-2.41.rpm"', "inside the repository"),
        ('xml:base="https://mirror.invalid/" href="Packages/ilo5-2.41.rpm"', "xml:base"),
    ],
)
def test_a_bad_entry_fails_the_load_and_the_others_are_kept(rack, repository, location, why):
    index(repository)
    own = rb'href="Packages/ilo5-2.41.rpm"'
    rewrite_primary(repository, lambda text: re.sub(own, location.encode(), text))
    loaded = rack.load_partly("repodata/repomd.xml")
    assert loaded["added"] == list(rack.images()) == ["image"] and why in str(loaded["refused"])


def test_a_list_that_nothing_vouches_for_is_refused(rack, repository):
    index(repository, "--checksum", "sha512")
    assert "createrepo_c --checksum sha256" in rack.refusal("repodata/repomd.xml")
    shutil.rmtree(repository / "repodata")
    index(repository)
    next(repository.glob("repodata/*primary.xml.gz")).write_bytes(gzip.compress(b"<metadata/>"))
    assert "SHA-256 is not the listed one" in rack.refusal("repodata/repomd.xml")


def test_a_mirror_names_its_subdirectories(rack, repository):
    assert re.search(r"Subdirectories are not read.*/Packages/", rack.refusal())
    assert rack.load("Packages/") == {"added": BOTH, "known": [], "refused": {}, "skipped": 1}
