"""Logins with the password of an OpenLDAP directory, and the users that they create."""

import ssl
import xmlrpc.client
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.buckets import session
from lab.cluster import PASSWORD, need, wait_for
from lab.neighbour import printed_by
from lab.slapd import BASE, group_dn
from sign_on.logins import entry, files_with, log_in, rpc, status, token_status, with_token


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(2)


@pytest.fixture(autouse=True)
def _usual_settings(cluster, slapd):
    cluster.output("user_ldap_set", slapd.settings())


def logged_in(cluster, slapd, group="staff"):
    name = slapd.person(group)
    assert status(cluster, name, slapd.password) == 200
    return name


@pytest.mark.parametrize("scheme", ["ldaps", "ldap"])
def test_a_stock_confd_client_logs_in_and_becomes_an_ordinary_user(cluster, slapd, scheme):
    cluster.output("user_ldap_set", slapd.settings(urls=[slapd.url(scheme)]))
    name = slapd.person("ops", "staff")
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    url = f"https://{name}:{slapd.password}@{cluster.master().address}/"
    with xmlrpc.client.ServerProxy(url, context=tls, allow_none=True) as confd:
        result = confd.job_exec("config_set", {"params": {"path": "app/by", "value": name}})
    assert cluster.client.info(result["result_jobid"])["user"] == name
    user = entry(cluster, name)
    assert (user["source"], user["group"]) == ("ldap", "exaadm")
    assert user["additional_groups"] == ["exausers"] and not user["has_password"]
    assert user["id"] >= 2_000_000_000 and user["subject"].startswith("entryUUID=")
    [created] = cluster.output("config_log", path=f"users/{name}")
    assert (created["name"], created["user"]) == ("user_sync", "root")
    binds = [line for line in slapd.log.read_text().splitlines() if f'BIND dn="uid={name},' in line]
    assert binds and not any(line.endswith(" ssf=0") for line in binds), binds


def test_a_first_login_at_a_follower_and_later_ones_write_once(cluster, slapd):
    name, follower = slapd.person("staff"), cluster.nodes[1]
    form = {"name": name, "password": slapd.password}
    with session(cluster) as http:
        key = {"tiebeam-key": "0123456789abcdef"}
        assert http.post(f"{follower.url}/console/session", json=form, headers=key).is_success
    token = log_in(cluster, name, slapd.password)
    cluster.output("user_ldap_set", slapd.settings(recheck_s=299))
    assert status(cluster, name, slapd.password) == 200
    assert len(cluster.output("config_log", path=f"users/{name}")) == 1
    assert token_status(cluster, token) == 200


def test_first_logins_at_once_get_their_own_ids_and_one_bind_each(cluster, slapd):
    names = [slapd.person("staff") for _ in range(4)]
    with ThreadPoolExecutor(12) as pool:
        answers = pool.map(lambda name: status(cluster, name, slapd.password), names * 3)
        assert set(answers) == {200}
    assert len({entry(cluster, name)["id"] for name in names}) == 4
    assert [slapd.binds(name) for name in names] == [1] * 4


def test_the_command_line_logs_in(cluster, slapd, tmp_path):
    name = slapd.person("staff")
    (tmp_path / "password").write_text(slapd.password)
    printed = cluster.cli("login", name, "--password-file", tmp_path / "password").stdout
    assert printed.startswith(f"logged in as {name} ")


def test_somebody_in_no_mapped_group_is_refused_without_a_bind(cluster, slapd):
    name = slapd.person()
    assert (status(cluster, name, slapd.password), slapd.binds(name)) == (401, 0)
    assert name not in cluster.output("user_list")
    assert "in none of the mapped groups" in cluster.master().log()
    slapd.change(group_dn("staff"), "add", "member", slapd.dn(name))
    assert status(cluster, name, slapd.password) == 200


def test_an_empty_password_is_refused_before_any_bind(cluster, slapd):
    name = slapd.person("ops")
    assert (status(cluster, name, ""), slapd.binds(name)) == (401, 0)
    printed_by(need("ldapwhoami"), "-x", "-H", slapd.url("ldap"), "-D", slapd.dn(name), "-w", "")


def test_a_repeated_wrong_password_costs_one_bind_and_is_in_the_history(cluster, slapd):
    name = slapd.person("ops")
    assert [status(cluster, name, "stale") for _ in range(2)] == [401, 401]
    assert slapd.binds(name) == 1
    assert status(cluster, name, slapd.password) == 200

    def kinds():
        return {record.get("audit") for record in cluster.client.history(user=name)}

    wait_for("both records", lambda: {"login", "login_failed"} <= kinds())


def test_a_name_needs_exactly_one_entry_that_passes_the_filter(cluster, slapd):
    twin = slapd.person("staff")
    slapd.person("staff", name=twin, dn=f"cn=Twin,{BASE}")
    assert status(cluster, twin, slapd.password) == 401
    name = slapd.person("staff")
    deepest = "(&" * 63 + "(employeeType=admitted)" + ")" * 63
    cluster.output("user_ldap_set", slapd.settings(filter=deepest))
    assert status(cluster, name, slapd.password) == 401
    slapd.change(slapd.dn(name), "add", "employeeType", "admitted")
    assert status(cluster, name, slapd.password) == 200
    [row] = cluster.output("user_ldap_test", username="jane*")
    assert row["refusal"].startswith("no entry") and status(cluster, "jane*", slapd.password) == 401


def test_a_referral_is_not_followed(cluster, slapd):
    elsewhere = {"ref": f"{slapd.url('ldap')}/{BASE}", "ou": "far"}
    slapd.add(f"ou=far,{BASE}", objectClass=["referral", "extensibleObject"], **elsewhere)
    logged_in(cluster, slapd)
    cluster.output("user_ldap_set", slapd.settings(base=f"ou=far,{BASE}"))
    assert status(cluster, slapd.person("staff"), slapd.password) == 503


@pytest.mark.parametrize("rdn", [r"Doe\, Jane", "Jane (Ops)*", r"J \"D\" Müller", r"a\\b"])
def test_a_dn_may_have_any_characters(cluster, slapd, rdn):
    assert status(cluster, slapd.person("ops", dn=f"cn={rdn},{BASE}"), slapd.password) == 200


def test_each_kind_of_group_counts_and_a_missing_one_is_named(cluster, slapd):
    name = slapd.person(name="Kim")
    spaced = "UID=kim, DC=example, DC=org"
    slapd.add(group_dn("u (1)"), objectClass="groupOfUniqueNames", uniqueMember=spaced)
    slapd.add(group_dn("posix"), objectClass="posixGroup", gidNumber="7", memberUid=name)
    groups = {
        "auditor": group_dn("U (1)"),
        "monitor": group_dn("posix"),
        "exaadm": group_dn("gone"),
    }
    cluster.output("user_ldap_set", slapd.settings(groups=groups))
    tested = cluster.exec("user_ldap_test", username=name).check()
    assert tested.output == [
        {
            "url": slapd.url(),
            "error": None,
            "missing_groups": [group_dn("gone")],
            "dn": slapd.dn(name),
            "groups": ["auditor", "monitor"],
            "refusal": None,
        }
    ]
    assert group_dn("gone") in str(tested.warnings)
    state = rpc(cluster, "user_state", auth=("KIM", slapd.password)).json()["result"]
    assert (state["user"], state["groups"]) == ("kim", ["auditor", "monitor"])


def test_member_uid_has_the_uid_although_people_log_in_by_mail(cluster, slapd):
    member, outsider = slapd.person(), slapd.person()
    group = slapd.add(group_dn("unix"), objectClass="posixGroup", gidNumber="8", memberUid=member)
    cluster.output(
        "user_ldap_set", slapd.settings(user_attribute="mail", groups={"monitor": group})
    )
    for name, expected in [(member, 200), (outsider, 401)]:
        slapd.change(slapd.dn(name), "add", "mail", f"{name}@example.org")
        assert status(cluster, f"{name}@example.org", slapd.password) == expected


@pytest.mark.parametrize("name", ["004711", f"{'long.' * 9}name@example.org"])
def test_a_name_may_be_a_number_or_a_long_mail_address(cluster, slapd, name):
    assert status(cluster, slapd.person("staff", name=name), slapd.password) == 200
    assert "ldap" in cluster.cli("user", "info", "username:", name).stdout


def test_a_renamed_person_keeps_their_user_and_a_namesake_does_not_get_it(cluster, slapd):
    name = logged_in(cluster, slapd)
    slapd.rename(name, f"{name}.new")
    slapd.change(group_dn("staff"), "add", "member", slapd.dn(f"{name}.new"))
    for _ in range(2):
        answer = rpc(cluster, "user_state", auth=(f"{name}.new", slapd.password))
        assert answer.json()["result"]["user"] == name
    assert slapd.binds(f"{name}.new") == 1
    slapd.person(name=name)
    slapd.change(slapd.dn(name), "replace", "userPassword", "of-the-namesake")
    assert status(cluster, name, "of-the-namesake") == 401
    assert "somebody else" in cluster.output("user_ldap_test", username=name)[0]["refusal"]
    cluster.output("user_delete", username=name)
    assert status(cluster, name, "of-the-namesake") == 200


def test_a_local_users_password_never_goes_to_the_directory(cluster, slapd):
    slapd.person("ops", name="admin")
    tries = [("admin", slapd.password), ("Admin", PASSWORD), ("admin", PASSWORD)]
    assert [status(cluster, *each) for each in tries] == [401, 401, 200]
    assert slapd.binds("admin") == 0 and "source" not in entry(cluster, "admin")


def test_only_a_lock_can_be_set_here_and_no_login_lifts_it(cluster, slapd):
    name = logged_in(cluster, slapd)
    for job, params in [
        ("user_passwd", {"password": PASSWORD}),
        ("user_modify", {"group": "exaadm"}),
        ("user_modify", {"authorized_keys": ["ssh-ed25519 AAAA"]}),
    ]:
        assert "comes from LDAP" in cluster.exec(job, params, username=name).description
    cluster.output("user_modify", username=name, login_enabled=False)
    slapd.move(name, "staff", "ops")
    assert status(cluster, name, slapd.password) == 401
    assert (entry(cluster, name)["group"], entry(cluster, name)["locked"]) == ("exaadm", True)
    cluster.output("user_modify", username=name, login_enabled=True)
    assert status(cluster, name, slapd.password) == 200


def test_a_certificate_is_no_login_for_an_external_user(cluster, slapd, tmp_path):
    name, keys = logged_in(cluster, slapd), cluster.nodes[0].data / "keys"
    cluster.output("general_settings", changes={"ssl": {"cert_verify": "optional"}})
    new = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout key -out cert"
    new += " -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth"

    def status_by_certificate(user):
        signer = ["-CA", keys / "ca.crt", "-CAkey", keys / "ca.key", "-subj", f"/CN={user}"]
        printed_by(need("openssl"), *new.split(), *signer, cwd=tmp_path)
        curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "--noproxy", "*"]
        curl += ["--cacert", cluster.ca_file, "--cert", "cert", "--key", "key"]
        return printed_by(*curl, f"{cluster.master().url}/metrics", cwd=tmp_path)

    wait_for("a login by certificate", lambda: status_by_certificate("admin") == "200")
    assert status_by_certificate(name) == "401"


def test_undo_rollback_and_revert_skip_users_and_settings(cluster, slapd):
    before = cluster.output("cluster_info")["revision"]
    name = logged_in(cluster, slapd)
    locked = cluster.exec("user_modify", username=name, login_enabled=False).revision
    cluster.output("user_ldap_set", slapd.settings(recheck_s=77))
    undo, why = cluster.exec("config_undo", revision=locked), f"users/{name}: comes from LDAP"
    assert undo.name == "FAILED" and why in undo.description
    assert why in str(cluster.exec("config_rollback", revision=before).check().warnings)
    assert entry(cluster, name)["locked"]
    assert cluster.client.config_get("sign_on/ldap/recheck_s") == 77
    unlock = {"username": name, "login_enabled": True}
    with pytest.raises(tiebeam.TiebeamError, match="external user"):
        cluster.client.exec("user_modify", unlock, confirm_within_s=60)


def test_the_last_local_administrator_and_a_mapped_group_stay(cluster, slapd):
    logged_in(cluster, slapd, "ops")
    assert "the last user who can" in cluster.exec("user_delete", username="admin").description
    cluster.output("group_create", groupname="mapped", groupid=7001)
    cluster.output("user_ldap_set", slapd.settings(groups={"mapped": group_dn("none")}))
    assert "user_ldap_set" in cluster.exec("group_delete", groupname="mapped").description


@pytest.mark.parametrize("job", ["cluster_apply", "config_undo", "config_rollback"])
def test_no_job_removes_a_mapped_group(cluster, slapd, job):
    others = cluster.output("cluster_export").get("groups", {})
    made = cluster.exec("group_create", groupname=job, groupid=7100 + len(others)).check().revision
    params = {
        "cluster_apply": {"definition": {"groups": others}, "prune": True},
        "config_undo": {"revision": made},
        "config_rollback": {"revision": made - 1},
    }[job]
    cluster.output("user_ldap_set", slapd.settings(groups={job: group_dn("none")}))
    deletion = cluster.exec("group_delete", groupname=job)
    for dry_run in (True, False):
        result = cluster.client.exec(job, params, dry_run=dry_run, check=False)
        assert result.code == deletion.code and deletion.description in result.description
    cluster.output("user_ldap_set", slapd.settings())
    cluster.output(job, params)
    assert job not in cluster.output("group_list")


@pytest.mark.parametrize(
    "mistake",
    [{"filter": "(nonsense)"}, {"filter": "(uid=nobody)"}, {"user_attribute": "iud"}],
    ids=str,
)
def test_settings_that_admit_nobody_do_not_pass_the_test_silently(cluster, slapd, mistake):
    slapd.person("staff")
    assert "nobody" not in str(cluster.exec("user_ldap_test").check().warnings)
    cluster.output("user_ldap_set", slapd.settings(**mistake))
    tested = cluster.exec("user_ldap_test")
    assert f"`{next(iter(mistake))}`" in f"{tested.description} {tested.warnings}"


def test_a_filter_stays_until_it_is_reset_and_takes_no_placeholder(cluster, slapd):
    def stored_after(**settings):
        cluster.output("user_ldap_set", settings)
        return cluster.client.config_get("sign_on/ldap").get("filter")

    required = {name: value for name, value in slapd.settings().items() if value is not None}
    with pytest.raises(tiebeam.RpcError, match="placeholder"):
        stored_after(**required, filter="(uid=%s)")
    assert stored_after(**required, filter="(cn=*)") == stored_after(**required) == "(cn=*)"
    assert stored_after(**required | {"base": "dc=other"}) is None
    assert stored_after(**required, filter="(cn=*)") and not stored_after(**required, filter=None)


def test_an_api_token_cannot_bring_its_own_directory(cluster, slapd):
    token = cluster.output("token_create", name="ci")["token"]
    with with_token(cluster, token) as client, pytest.raises(tiebeam.Forbidden):
        client.exec("user_ldap_set", slapd.settings())


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("groups", {"nobody": [group_dn("ops")]}),
        ("groups", {"root": [group_dn("ops")]}),
        ("groups", {"exaadm": ["cn=ops", "dc=example", "dc=org"]}),
        ("groups", {"exaadm": []}),
        ("groups", {}),
        ("urls", []),
        ("urls", ["dc1.invalid"]),
        ("urls", ["ldapi://socket"]),
        ("urls", ["ldaps://dc1.invalid/dc=org"]),
        ("password", ""),
        ("filter", "(a=b))(|(uid=*"),
        pytest.param("filter", "(!" * 64 + "(a=b)" + ")" * 64, id="filter-too-deep"),
        ("user_attribute", "uid=*)(cn"),
        ("authority", "/etc/ssl/ca.pem"),
        ("recheck_s", 4),
    ],
)
def test_bad_settings_name_their_field(cluster, slapd, field, value):
    with pytest.raises(tiebeam.InvalidParameter) as refused:
        cluster.exec("user_ldap_set", slapd.settings(**{field: value}))
    assert refused.value.field == field


def test_the_log_has_only_names_that_somebody_has(cluster, slapd):
    unknown, outsider = "could-be-a-password", slapd.person()
    for name, password in [(unknown, ""), (unknown, "jane"), (outsider, slapd.password)]:
        assert status(cluster, name, password) == 401
    cluster.output("user_ldap_set", slapd.settings(password="stale"))
    assert status(cluster, unknown, "jane") == 503
    log = cluster.master().log()
    assert outsider in log and unknown not in log


def test_no_file_holds_a_password(cluster, slapd):
    name = logged_in(cluster, slapd)
    assert status(cluster, name, "a-wrong-password-of-jane") == 401
    assert status(cluster, "A-Password-In-The-Name-Field", name) == 401
    cluster.output("user_ldap_test", username=name)
    cluster.output("debug_collect")
    for secret in (slapd.password, "a-wrong-password-of-jane", "a-password-in-the-name-field"):
        assert files_with(cluster, secret) == []
    assert files_with(cluster, slapd.dn(name))
