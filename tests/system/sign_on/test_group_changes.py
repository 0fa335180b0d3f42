"""Groups that are renamed in the directory, mistyped in the settings, or given to a user."""

import pytest
import tiebeam

from lab.buckets import problems
from lab.cluster import wait_for
from lab.slapd import group_dn, open_slapd
from sign_on.logins import (
    Work,
    api_token,
    entry,
    in_seconds,
    log_in,
    named_problems,
    status,
    token_status,
    wait_for_mark,
    with_token,
)

MISTYPED = {"groups": {"exaadm": group_dn("opps"), "exausers": group_dn("staff")}}


@pytest.fixture
def cluster(make_cluster, directory):
    """One user always stays, because a check that would disable everybody does nothing."""
    cluster = make_cluster()
    cluster.output("user_ldap_set", directory.settings(recheck_s=5))
    log_in(cluster, directory.person("staff", name="bystander"), directory.password)
    return cluster


def administrator(cluster, directory, *more_groups):
    """Returns a new member of ops, their API token and their `Work`."""
    name = directory.person("ops", *more_groups)
    work = Work(cluster, name, log_in(cluster, name, directory.password))
    return name, api_token(cluster, name), work


def administers(cluster, token):
    if token_status(cluster, token) != 200:
        return False
    with with_token(cluster, token) as client:
        try:
            return client.exec("user_list", volatile=True).ok
        except tiebeam.Forbidden:
            return False


def wait_until_not_suspended(cluster, name):
    wait_for("the end of the suspension", lambda: "suspended" not in entry(cluster, name))


def test_a_renamed_group_suspends_its_rights_until_it_is_back(cluster, directory):
    members = [administrator(cluster, directory, *more) for more in ([], ["staff"])]
    leaver = directory.person("staff")
    log_in(cluster, leaver, directory.password)
    directory.rename_group("ops", "operations")
    directory.move(leaver, "staff")
    # Another `recheck_s` starts a check at once.
    cluster.output("user_ldap_set", directory.settings(recheck_s=6))
    for name, token, work in members:
        assert wait_for_mark(cluster, name, "suspended") == ["exaadm"]
        assert work.permit_works() and not administers(cluster, token)
        work.wait_for_run("declined")
    wait_for("the problem", lambda: group_dn("ops") in named_problems(cluster))
    wait_for_mark(cluster, leaver, "left")
    directory.rename_group("operations", "ops")
    cluster.output("user_ldap_set", directory.settings(recheck_s=5))
    for name, token, work in members:
        wait_until_not_suspended(cluster, name)
        assert administers(cluster, token) and work.permit_works()
        work.wait_for_run("ok")
        assert directory.binds(name) == 1
    wait_for("no problem", lambda: "LDAP" not in named_problems(cluster))


@pytest.mark.long
def test_a_suspension_outlasts_logins_new_grants_and_a_restart(cluster, directory):
    members = [administrator(cluster, directory, *more) for more in ([], ["staff"])]
    directory.rename_group("ops", "operations")
    for (name, _, _), expected in zip(members, [401, 200], strict=True):
        wait_for_mark(cluster, name, "suspended")
        assert status(cluster, name, directory.password) == expected
    assert status(cluster, directory.person("operations"), directory.password) == 401
    # New tokens and permits make the cluster drop those that have ended.
    api_token(cluster, "bystander")
    cluster.output("permit_issue", to="bystander", may=["config_get"], paths=["app/web"])
    cluster.master().restart()
    assert all(work.permit_works() and not administers(cluster, it) for _, it, work in members)
    groups = {"exaadm": group_dn("operations"), "exausers": group_dn("staff")}
    cluster.output("user_ldap_set", directory.settings(groups=groups))
    for name, token, work in members:
        wait_until_not_suspended(cluster, name)
        assert administers(cluster, token) and work.permit_works()


@pytest.mark.long
def test_a_login_keeps_the_suspension_of_a_hidden_group(make_cluster, tmp_path):
    cluster = make_cluster()
    rule = "access to filter=(description=hidden) attrs=objectClass,member by * none"
    with open_slapd(tmp_path, more=rule) as directory:
        cluster.output("user_ldap_set", directory.settings(recheck_s=5))
        name, _, work = administrator(cluster, directory, "staff")
        directory.change(group_dn("ops"), "add", "description", "hidden")
        wait_for_mark(cluster, name, "suspended")
        assert status(cluster, name, directory.password) == 200
        directory.change(group_dn("ops"), "delete", "description", "hidden")
        wait_for("the group", lambda: entry(cluster, name)["group"] == "exaadm")
        assert work.permit_works()


@pytest.mark.long
def test_a_group_with_all_users_gives_no_rights_while_it_is_missing(cluster, directory):
    cluster.output("user_delete", username="bystander")
    members = [administrator(cluster, directory) for _ in range(3)]
    directory.rename_group("ops", "operations")
    for name, token, _ in members:
        wait_for_mark(cluster, name, "suspended")
        assert not administers(cluster, token)


@pytest.mark.long
def test_a_lock_or_leaving_during_a_suspension_is_for_good(cluster, directory):
    members = [administrator(cluster, directory) for _ in range(3)]
    names = locked, removed, deleted = [name for name, _, _ in members]
    directory.rename_group("ops", "operations")
    for name in names:
        wait_for_mark(cluster, name, "suspended")
    for is_enabled in (False, True):
        cluster.output("user_modify", username=locked, login_enabled=is_enabled)
    assert not entry(cluster, locked)["login_enabled"]
    directory.move(removed, "operations")
    directory.delete(directory.dn(deleted))
    wait_until_not_suspended(cluster, deleted)
    directory.rename_group("operations", "ops")
    wait_until_not_suspended(cluster, removed)
    assert entry(cluster, removed)["left"] and entry(cluster, deleted)["left"]
    directory.change(group_dn("ops"), "add", "member", directory.dn(removed))
    assert [status(cluster, name, directory.password) for name in names] == [200, 200, 401]
    for name, token, work in members:
        assert token_status(cluster, token) == 401 and work.permit_works(), name


@pytest.mark.long
def test_removing_the_directory_during_a_suspension_is_for_good(cluster, directory):
    name, token, work = administrator(cluster, directory)
    directory.rename_group("ops", "operations")
    wait_for_mark(cluster, name, "suspended")
    cluster.output("user_ldap_remove")
    directory.rename_group("operations", "ops")
    cluster.output("user_ldap_set", directory.settings())
    assert status(cluster, name, directory.password) == 200
    assert token_status(cluster, token) == 401 and work.permit_works()


@pytest.mark.parametrize(
    "mistake",
    [{"filter": "(uid=nobody)"}, pytest.param(MISTYPED, marks=pytest.mark.long)],
    ids=["filter", "group"],
)
def test_the_check_after_new_settings_only_reports(cluster, directory, mistake):
    name, token, work = administrator(cluster, directory)
    logged = len(cluster.master().log())
    cluster.output("user_ldap_set", directory.settings(**mistake))
    assert name in str(cluster.exec("user_ldap_test").warnings)
    count = "2 of the users" if "filter" in mistake else "1 of the users"
    wait_for("the problem", lambda: count in problems(cluster, cluster.master()))
    assert name not in problems(cluster, cluster.master())
    assert name in cluster.master().log()[logged:]
    assert administers(cluster, token) and work.permit_works()
    cluster.output("user_ldap_set", directory.settings())
    wait_for("no problem", lambda: "LDAP" not in named_problems(cluster))


@pytest.mark.long
@pytest.mark.parametrize("end", ["config_revert", "config_confirm"])
def test_unconfirmed_settings_take_no_rights_away(cluster, directory, end):
    name, token, work = administrator(cluster, directory)
    settings = directory.settings(recheck_s=5, filter="(cn=bystander)")
    change = cluster.client.exec("user_ldap_set", settings, confirm_within_s=600)
    wait_for(
        "three checks of two users", lambda: directory.log.read_text().count("(cn=bystander)") >= 6
    )
    assert administers(cluster, token) and work.permit_works()
    cluster.output(end, job_id=change.job_id)
    if end == "config_confirm":
        wait_for_mark(cluster, name, "left")
    else:
        wait_for("no problem", lambda: "LDAP" not in named_problems(cluster))
    assert administers(cluster, token) == (end == "config_revert") and work.permit_works()


@pytest.mark.long
def test_repeating_the_same_settings_keeps_no_leaver(cluster, directory):
    name, _, _ = administrator(cluster, directory)
    directory.delete(directory.dn(name))

    def has_left():
        cluster.output("user_ldap_set", directory.settings(recheck_s=5))
        return entry(cluster, name).get("left")

    wait_for("the leaver is disabled", has_left, pause=2)


@pytest.mark.long
def test_an_unconfirmed_change_that_leaves_the_search_alone_keeps_no_leaver(cluster, directory):
    name, _, _ = administrator(cluster, directory)
    cluster.output("user_ldap_set", directory.settings(recheck_s=5, filter="(uid=*)"))
    slower = directory.settings(recheck_s=6, filter="(uid=*)")
    cluster.client.exec("user_ldap_set", slower, confirm_within_s=600)
    directory.delete(directory.dn(name))
    wait_for_mark(cluster, name, "left")


def defer(cluster, directory, name, seconds):
    client = cluster.connect(name, directory.password)
    return client.start("user_list", not_before=in_seconds(seconds))


@pytest.mark.long
def test_a_deferred_job_survives_a_further_group(cluster, directory):
    name = directory.person("ops")
    job = defer(cluster, directory, name, 20)
    directory.change(group_dn("staff"), "add", "member", directory.dn(name))
    wait_for_mark(cluster, name, "additional_groups")
    assert job not in named_problems(cluster)
    cluster.result(job).check()


@pytest.mark.long
def test_problems_name_a_deferred_job_that_a_lost_group_stops(cluster, directory):
    name = directory.person("ops", "staff")
    job = defer(cluster, directory, name, 30)
    directory.move(name, "staff")
    wait_for("the change", lambda: not entry(cluster, name)["additional_groups"])
    assert job in named_problems(cluster) and job not in problems(cluster, cluster.master())
    directory.change(group_dn("staff"), "add", "member", directory.dn(name))
    wait_for_mark(cluster, name, "additional_groups")
    assert job in named_problems(cluster)
    assert "has changed since the call" in cluster.result(job).description


def test_an_owner_whose_group_is_briefly_missing_has_not_left(cluster, directory):
    cluster.output("group_create", groupname="shop")
    cluster.output("permit_issue", to="group:shop", may=["team", "owner"], paths=["app/shop"])
    groups = {"shop": group_dn("ops"), "exausers": group_dn("staff")}
    cluster.output("user_ldap_set", directory.settings(recheck_s=5, groups=groups))
    name = directory.person("ops", "staff")
    with with_token(cluster, log_in(cluster, name, directory.password)) as dana:
        dana.exec("user_create", {"username": "shop.cart", "team": "shop"})
        dana.exec("token_create", {"username": "shop.cart", "name": "servers"})
    directory.rename_group("ops", "operations")
    cluster.output("user_ldap_set", directory.settings(recheck_s=6, groups=groups))
    assert wait_for_mark(cluster, name, "suspended") == ["shop"]
    assert not cluster.exec("token_list").warnings
    directory.rename_group("operations", "ops")
    directory.move(name, "ops")
    cluster.output("user_ldap_set", directory.settings(recheck_s=5, groups=groups))
    wait_for("the leaver's token", lambda: "shop.cart/servers" in named_problems(cluster))
