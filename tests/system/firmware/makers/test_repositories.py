"""A site's own repository: plain HTTP, and buckets with pages or in another region."""

import hashlib

import pytest
from bmc_simulator.dell import BIOS, IDRAC
from bmc_simulator.dell_catalog import Package, export

from lab.bmcs import Idrac
from lab.packages import described
from lab.repository import BUCKET

BARE = {"image": "bare", "fields": {"version": "2.0", "fits": {"ids": ["159"]}}}


def test_a_catalog_vouches_for_its_packages_over_plain_http(rack, http):
    rack.machine(Idrac)
    good, bad = Package(BIOS, "1.15.2"), Package(IDRAC, "9.0", attributes={"hashMD5": "0" * 32})
    other = Package(BIOS, "2.22.2", ["R640"])
    files = export([good, bad, other], "Catalog.xml.gz")
    http.files = {f"dell/{path}": content for path, content in files.items()}
    loaded = rack.load_partly(f"{http.url}/dell/Catalog.xml.gz")
    assert (loaded["added"], len(loaded["refused"])) == ([good.image], 1)
    assert f"dell/{other.path}" not in http.reads


def test_one_file_over_plain_http_needs_its_sha256(rack, http):
    http.files["bios.bin"], url = b"firmware", f"{http.url}/bios.bin"
    assert "sha256" in rack.refusal(url, **BARE)
    right = hashlib.sha256(b"firmware").hexdigest()
    assert rack.refusal(url, sha256="0" * 64, **BARE) and http.reads
    assert rack.load(url, sha256=right, **BARE)["added"] == ["bare"]


def test_a_description_over_plain_http_does_not_vouch_for_its_file(rack, http):
    http.files = described("plain")
    checksum = hashlib.sha256(http.files["plain.json"]).hexdigest()
    assert "sha256" in rack.refusal(f"{http.url}/plain.json")
    assert rack.refusal(f"{http.url}/plain.json", sha256=checksum)


@pytest.fixture
def bucket(rack, https):
    volume = {"vol_type": "s3", "url": f"{https.url}/{BUCKET}"}
    volume |= {"authority": https.authority.read_text(), "username": "reader", "password": "secret"}
    rack.cluster.output("remote_volume_add", volume, remote_volume_name=rack.name)
    return f"s3://{rack.name}"


def test_a_buckets_list_is_read_to_its_last_page(rack, https, bucket):
    files = {f"note-{n:04}.txt": b"-" for n in range(2100)} | described("early") | described("zed")
    https.files = {f"{BUCKET}/all/{name}": content for name, content in files.items()}
    assert sorted(rack.load(f"{bucket}/all/")["added"]) == ["early", "zed"]


@pytest.mark.parametrize("key", ["all/", "all/one.zip"])
def test_a_bucket_in_another_region_names_it(rack, https, bucket, key):
    https.region = "eu-central-1"
    assert "eu-central-1" in rack.refusal(f"{bucket}/{key}")
