"""CA files as people have them: joined with their key, or damaged on the way."""

import textwrap

import pytest
import tiebeam

from lab.cluster import own_address
from lab.neighbour import certificate
from lab.records import wait_for_record
from sign_on.logins import files_with

REFUSING = ["user_ldap_set", "user_oidc_set", "db_import"]
# These do not check that a certificate is whole.
OTHERS = ["feed_set", "remote_volume_add", "device_set"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def pair(tmp_path):
    """A new CA certificate and its key."""
    certificate(tmp_path, "127.0.0.1")
    return [(tmp_path / name).read_text() for name in ("authority.pem", "authority.key")]


def params(job, authority):
    server = f"{own_address()}:20636"
    groups = {"exaadm": "cn=ops,dc=org"}
    ldap = {"base": "dc=org", "bind_dn": "reader", "password": "secret", "groups": groups}
    oidc = {"client_id": "tiebeam", "client_secret": "secret", "groups": groups}
    others = {
        "user_ldap_set": ldap | {"urls": [f"ldaps://{server}"]},
        "user_oidc_set": oidc | {"issuer": f"https://{server}"},
        "db_import": {"db_name": "shop", "source": server, "credential": "old"},
        "feed_set": {"name": "ops", "to": f"https://{server}/"},
        "remote_volume_add": {"vol_type": "s3", "url": f"https://{server}/fw"},
        "device_set": {"kind": "redfish", "address": server},
    }
    given = others[job] | {"authority": authority}
    return {"devices": "n1", "bmc": given} if job == "device_set" else given


@pytest.mark.parametrize("job", REFUSING + OTHERS)
def test_a_private_key_is_refused_and_reaches_no_file(cluster, pair, job):
    words = f"`{'bmc' if job == 'device_set' else 'authority'}`: it has a private key"
    for dry_run in (True, False):
        with pytest.raises(tiebeam.InvalidParameter, match=words) as caught:
            cluster.client.exec(job, params(job, "".join(pair)), dry_run=dry_run)
        assert pair[1].splitlines()[2] not in str(caught.value)
    later = cluster.exec("config_set", path="app/ca", value=pair[0])
    wait_for_record(cluster, later.job_id)
    of_certificate, of_key = (pem.splitlines()[2] for pem in pair)
    assert files_with(cluster, of_certificate) and not files_with(cluster, of_key)


@pytest.mark.parametrize("job", REFUSING)
def test_a_damaged_certificate_is_refused(cluster, pair, job):
    pem = pair[0]
    cut = pem[:200]
    without_a_line = pem.replace(pem.splitlines(keepends=True)[3], "")
    pasted = [pem.replace("\n", " "), pem.replace("\n", r"\n"), textwrap.indent(pem, "  ")]
    for damaged in [cut, pem + cut, without_a_line, *pasted]:
        with pytest.raises(tiebeam.InvalidParameter, match="`authority`: a certificate is damaged"):
            cluster.exec(job, params(job, damaged))


def test_a_file_from_windows_or_with_several_certificates_is_accepted(cluster, pair):
    pem = pair[0]
    for good in ["\ufeff" + pem.replace("\n", "\r\n"), pem.strip() + pem, f"subject=CN=ca\n{pem}"]:
        assert cluster.exec("user_oidc_set", params("user_oidc_set", good)).ok


@pytest.mark.parametrize("job", OTHERS)
def test_a_certificate_without_its_key_is_accepted(cluster, pair, job):
    assert cluster.client.exec(job, params(job, pair[0]), dry_run=True).ok
