"""Samba's Active Directory."""

import os

import pytest

from lab.cluster import lacking, need, own_address, wait_for
from lab.neighbour import certificate, printed_by, serving
from sign_on.logins import entry, log_in, status, token_status

pytestmark = pytest.mark.long

BASE = "dc=example,dc=test"
PASSWORD = "Password-of-the-domain-1"


@pytest.fixture
def domain(tmp_path):
    """Yields the settings for a cluster, and a function that runs `samba-tool`."""
    if os.geteuid():
        lacking("root, as whom Samba runs")
    host, conf = own_address(), tmp_path / "etc/smb.conf"
    certificate(tmp_path, host)
    (tmp_path / "empty.conf").touch()
    options = ["server services=ldap", f"interfaces={host}/8", "bind interfaces only=yes"]
    options += [f"tls {key}file={tmp_path}/{key}.pem" for key in ("key", "cert")]
    options += [f"tls cafile={tmp_path}/authority.pem", f"log file={tmp_path}/log"]
    options += [f"{key}={tmp_path}/run" for key in ("pid directory", "ncalrpc dir")]
    provision = ["domain", "provision", f"--targetdir={tmp_path}", "-s", tmp_path / "empty.conf"]
    provision += ["--dns-backend=NONE", "--realm=EXAMPLE.TEST", "--domain=EXAMPLE"]
    provision += ["--host-name=dc", f"--host-ip={host}", *(f"--option={it}" for it in options)]
    printed_by(need("samba-tool"), *provision, timeout=600)

    def tool(line):
        printed_by(need("samba-tool"), *line.split(), "-s", conf)

    tool(f"user create reader {PASSWORD}")
    settings = {
        "urls": [f"ldaps://{host}"],
        "base": BASE,
        "bind_dn": "reader@example.test",
        "password": PASSWORD,
        "user_attribute": "sAMAccountName",
        "authority": (tmp_path / "authority.pem").read_text(),
        "groups": {"exaadm": f"cn=ops,cn=Users,{BASE}"},
        "recheck_s": 5,
    }
    argv = [need("samba"), "-s", conf, "-i", "-M", "single"]
    with serving(argv, tmp_path / "samba.log", (host, 636)):
        yield settings, tool


def test_nested_groups_count_and_disabled_or_expired_accounts_leave(make_cluster, domain):
    (settings, tool), cluster = domain, make_cluster()
    names = ["stays", "disabled", "expired"]
    for line in ["group add ops", "group add night", "group addmembers ops night"]:
        tool(line)
    for name in names:
        tool(f"user create {name} {PASSWORD}")
    tool(f"group addmembers night {','.join(names)}")
    cluster.output("user_ldap_set", settings)
    assert cluster.output("user_ldap_test", username="Stays")[0]["groups"] == ["exaadm"]
    assert status(cluster, "stays", "wrong") == 401
    tokens = [log_in(cluster, name, PASSWORD) for name in names]
    assert entry(cluster, "stays")["subject"].startswith("objectGUID=")
    tool("user disable disabled")
    tool("user setexpiry expired --days=0")
    for name in names[1:]:
        wait_for(f"{name} has left", lambda name=name: entry(cluster, name).get("left"))
    assert [token_status(cluster, token) for token in tokens] == [200, 401, 401]


def test_a_refusal_has_the_domains_words_and_an_old_password_locks_nothing(make_cluster, domain):
    (settings, tool), cluster = domain, make_cluster()
    tool("domain passwordsettings set --account-lockout-threshold=3")
    tool(f"user create ann {PASSWORD}")
    tool(f"user create newcomer {PASSWORD} --must-change-at-next-login")
    tool("group add ops")
    tool("group addmembers ops ann,newcomer")
    cluster.output("user_ldap_set", settings | {"password": "stale"})
    assert {status(cluster, f"person{number}", PASSWORD) for number in range(10)} == {503}
    cluster.output("user_ldap_set", settings)
    assert [status(cluster, name, PASSWORD) for name in ("ann", "newcomer")] == [200, 401]
    [line] = [line for line in cluster.master().log().splitlines() if "data 773" in line]
    assert "newcomer" in line and "password is wrong" not in line
