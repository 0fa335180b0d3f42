"""`release`: users pass to another provider or directory only when an administrator says so."""

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.oidc import open_provider
from sign_on.logins import (
    Work,
    api_token,
    entry,
    finish,
    log_in,
    status,
    token_status,
    wait_for_mark,
    with_token,
)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def providers(cluster, tmp_path_factory):
    folder, uris = tmp_path_factory.mktemp("p"), [f"{cluster.master().url}/console/"]
    with open_provider(folder, uris) as old, open_provider(folder, uris) as new:
        yield old, new


@pytest.fixture(autouse=True)
def _usual_settings_and_no_other_users(cluster, providers, slapd):
    cluster.output("user_oidc_set", providers[0].settings())
    cluster.output("user_ldap_set", slapd.settings())
    yield
    for name, user in cluster.output("user_list").items():
        if "source" in user:
            cluster.output("user_delete", username=name)


def arrive(cluster, provider, name, group="/ops", subject=None):
    return finish(cluster, provider, provider.person(name, group, subject=subject))


def token_of(answer):
    return answer.raise_for_status().json()["result"]["token"]


def test_a_new_issuer_takes_over_only_released_users(cluster, providers):
    old, new = providers
    session = token_of(arrive(cluster, old, "ann.lee"))
    work, before = Work(cluster, "ann.lee", session), entry(cluster, "ann.lee")
    assert arrive(cluster, old, "bob").is_success
    for dry_run in (True, False):
        warnings = str(
            cluster.client.exec("user_oidc_set", new.settings(), dry_run=dry_run).warnings
        )
        assert all(word in warnings for word in ("ann.lee", "bob", "release")), warnings
    assert "somebody else" in arrive(cluster, new, "ann.lee").text
    assert entry(cluster, "ann.lee") == before

    cluster.output("user_oidc_set", new.settings(release=["ann.lee"]))
    assert token_status(cluster, session) == 401
    assert "somebody else" in arrive(cluster, new, "bob").text
    assert token_status(cluster, token_of(arrive(cluster, new, "ann.lee"))) == 200
    after = entry(cluster, "ann.lee")
    assert (after["id"], after["subject"]) == (before["id"], f"{new.issuer} ann.lee")
    assert work.permit_works()
    work.wait_for_run("ok")
    assert "somebody else" in arrive(cluster, new, "ann.lee", subject="namesake").text


@pytest.mark.long
def test_a_release_holds_only_for_the_issuer_of_its_call(cluster, providers, slapd):
    old, new = providers
    assert arrive(cluster, old, "cid").is_success
    cluster.output("user_oidc_set", old.settings(release=["cid"]))
    assert "cid" in str(cluster.exec("user_oidc_set", new.settings()).check().warnings)
    assert "somebody else" in arrive(cluster, new, "cid").text
    assert status(cluster, slapd.person("ops", name="cid"), slapd.password) == 401


@pytest.mark.long
def test_a_refused_login_takes_nothing_over_and_a_lock_stays(cluster, providers):
    old, new = providers
    assert all(arrive(cluster, old, name).is_success for name in ("dan", "eve"))
    cluster.output("user_modify", username="dan", login_enabled=False)
    cluster.output("user_oidc_set", new.settings(release=["source:oidc"]))
    assert "has locked dan" in arrive(cluster, new, "dan").text
    assert not entry(cluster, "dan")["login_enabled"]
    assert arrive(cluster, new, "eve", "/others", subject="namesake").status_code == 401
    assert arrive(cluster, new, "eve", "/staff").is_success
    assert entry(cluster, "eve")["group"] == "exausers"


def test_people_move_from_ldap_to_oidc_without_their_api_tokens(cluster, providers, slapd):
    name, provider = slapd.person("ops"), providers[0]
    session = log_in(cluster, name, slapd.password)
    work, token = Work(cluster, name, session), api_token(cluster, name)
    cluster.output("user_oidc_set", provider.settings(release=["source:ldap"]))
    assert [token_status(cluster, it) for it in (session, token)] == [401, 401]
    assert status(cluster, name, slapd.password) == 401
    assert (
        "comes from"
        in cluster.exec("user_passwd", username=name, password=slapd.password).description
    )
    assert "the last user who can" in cluster.exec("user_delete", username="admin").description
    cluster.output("user_ldap_remove")
    assert arrive(cluster, provider, name).is_success
    assert entry(cluster, name)["source"] == "oidc" and work.permit_works()


@pytest.mark.long
def test_a_rebuilt_directory_keeps_those_whose_names_it_has(cluster, slapd, directory):
    stays, gone = slapd.person("ops"), slapd.person("ops")
    work = Work(cluster, stays, log_in(cluster, stays, slapd.password))
    log_in(cluster, gone, slapd.password)
    tokens, before = [api_token(cluster, name) for name in (stays, gone)], entry(cluster, stays)
    directory.person("ops", name=stays)
    cluster.output("user_ldap_set", directory.settings())
    assert status(cluster, stays, directory.password) == 401
    cluster.output("user_ldap_set", directory.settings(recheck_s=5, release=["source:ldap"]))
    wait_for_mark(cluster, gone, "left")
    assert [token_status(cluster, token) for token in tokens] == [200, 401]
    assert status(cluster, stays, directory.password) == 200 and work.permit_works()
    after = entry(cluster, stays)
    assert after["id"] == before["id"] and after["subject"] != before["subject"]
    directory.delete(directory.dn(stays))
    directory.person(name=stays)
    wait_for("a namesake does not count", lambda: token_status(cluster, tokens[0]) == 401)


def test_only_external_users_are_released_and_not_by_a_token(cluster, providers, slapd):
    assert arrive(cluster, providers[0], "fay").is_success
    before, token = entry(cluster, "fay"), api_token(cluster, "admin")
    for job, source in [("user_oidc_set", providers[0]), ("user_ldap_set", slapd)]:
        for other in ("admin", "root", "unknown", "source:local", "*", ""):
            with pytest.raises(tiebeam.InvalidParameter) as refused:
                cluster.exec(job, source.settings(release=["fay", other]))
            assert refused.value.field == "release"
        settings = source.settings(release=["fay"])
        with with_token(cluster, token) as client, pytest.raises(tiebeam.Forbidden):
            client.exec(job, settings)
        with pytest.raises(tiebeam.TiebeamError, match="external user"):
            cluster.client.exec(job, settings, confirm_within_s=600)
    assert entry(cluster, "fay") == before
    cluster.output("user_ldap_set", slapd.settings(release=["fay"]))
    assert status(cluster, slapd.person("ops", name="fay"), slapd.password) == 200
