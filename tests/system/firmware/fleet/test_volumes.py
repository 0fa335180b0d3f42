"""Images from buckets, web servers and named folders."""

import pytest
import tiebeam

from lab.packages import described, write_files, write_zip
from lab.s3 import SECRET_KEY, open_bucket


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    with open_bucket(tmp_path_factory.mktemp("s3")) as bucket:
        write_zip(bucket.folder / "guarded.zip", described("guarded"))
        yield bucket


@pytest.fixture(scope="module")
def web(tmp_path_factory):
    with open_bucket(tmp_path_factory.mktemp("web"), "http") as web:
        yield web


@pytest.fixture(scope="module")
def site_options(web):
    return {"environment": {"SSL_CERT_FILE": web.authority, "NO_PROXY": "*"}}


def load(cluster, source):
    return cluster.exec("firmware_image_load", {"from": source})


def test_a_bucket_gives_a_file_or_a_folder_and_its_secret_is_nowhere(cluster, bucket):
    folder = bucket.folder / "Dell & Co"
    write_files(folder, described("beside"))
    write_files(folder / "deeper", described("deeper"))
    write_zip(folder / "r750 1+2 ü.zip", described("zipped"))
    added = cluster.exec("remote_volume_add", bucket.volume("depot")).check()
    one = load(cluster, "s3://depot/Dell & Co/r750 1+2 ü.zip").check()
    assert one.output["added"] == ["zipped"]
    every = load(cluster, "volume://depot/Dell & Co/").check()
    assert every.output == {"added": ["beside"], "known": ["zipped"], "refused": {}}
    missing = load(cluster, "s3://depot/missing.zip")
    assert missing.name == "FAILED" and "404" in missing.description
    info = cluster.exec("remote_volume_info", remote_volume_name="depot").check()
    records = [cluster.client.file(each.job_id) for each in (added, one, missing, info)]
    for text in (*records, str(info.output), cluster.nodes[0].log()):
        assert SECRET_KEY not in text and "X-Amz-Signature" not in text


def test_a_wrong_secret_key_is_refused_by_the_server(cluster, bucket):
    cluster.output("remote_volume_add", bucket.volume("wrong"), password="another-secret")
    result = load(cluster, "s3://wrong/guarded.zip")
    assert result.name == "FAILED" and "403 Forbidden (SignatureDoesNotMatch)" in result.description


def test_a_bucket_with_a_dot_gets_a_warning(cluster):
    for name, count in [("my.bucket", 1), ("my-bucket", 0)]:
        volume = {"vol_type": "s3", "url": f"https://s3.invalid/{name}"}
        added = cluster.exec("remote_volume_add", volume).check()
        assert sum("pgBackRest" in warning for warning in added.warnings) == count


def test_a_server_of_another_authority_is_not_believed(cluster, bucket, web):
    authority = web.authority.read_text()
    cluster.output("remote_volume_add", bucket.volume("stranger"), authority=authority)
    for source in ("s3://stranger/guarded.zip", f"{bucket.url}/guarded.zip"):
        result = load(cluster, source)
        assert result.name == "FAILED" and "certificate" in result.description


def test_a_web_server_gives_a_description_and_the_file_beside_it(cluster, web):
    name = "served"
    write_files(web.folder, described(name))
    assert load(cluster, f"{web.url}/{name}.json").check().output["added"] == [name]
    assert cluster.client.config_get(f"firmware/images/{name}/file/name") == f"{name}.bin"
    with pytest.raises(tiebeam.InvalidParameter, match="token in the URL"):
        load(cluster, f"{web.url}/{name}.json?token=7")


def test_a_folder_is_a_volume_until_it_is_removed(site, cluster):
    write_files(site.depot / "nfs", described("mounted"))
    volume = {"remote_volume_name": "nfs", "vol_type": "file", "url": f"file://{site.depot}/nfs"}
    cluster.output("remote_volume_add", volume)
    with pytest.raises(tiebeam.InvalidParameter, match="already"):
        cluster.exec("remote_volume_add", volume, url=f"file://{site.depot}")
    assert "nfs" in cluster.output("remote_volume_list")
    assert load(cluster, "volume://nfs/").check().output["added"] == ["mounted"]
    number = cluster.client.config_get("remote_volumes/nfs/id")
    assert cluster.output("remote_volume_info", remote_volume_id=number)["url"] == volume["url"]
    cluster.output("remote_volume_remove", remote_volume_id=number)
    assert "nfs" not in cluster.output("remote_volume_list")
    with pytest.raises(tiebeam.TiebeamError, match="nfs"):
        load(cluster, "volume://nfs/").check()


def test_a_volume_opens_no_way_out_of_the_members_folder(cluster, tmp_path):
    write_files(tmp_path, described("private"))
    volume = {"remote_volume_name": "out", "vol_type": "file", "url": f"file://{tmp_path}"}
    cluster.output("remote_volume_add", volume)
    result = load(cluster, "volume://out/private.json")
    assert result.name == "FAILED" and "images.folder" in result.description


def test_the_credential_of_a_volume_stays(cluster, bucket):
    cluster.output("credential_set", name="keys", user="reader", secret=SECRET_KEY)
    volume = {"remote_volume_name": "keyed", "vol_type": "s3", "url": bucket.url}
    cluster.output("remote_volume_add", volume, credential="keys")
    with pytest.raises(tiebeam.TiebeamError, match="keyed"):
        cluster.output("credential_remove", name="keys")
