"""The check for people who have left the LDAP directory."""

import contextlib
import time

import pytest

from lab.answers import wait_for_answer
from lab.buckets import problems
from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.slapd import BASE, group_dn
from sign_on.logins import entry, log_in, named_problems, status, token_status, with_token


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def set_up(cluster, slapd, **more):
    cluster.output("user_ldap_set", slapd.settings(recheck_s=5) | more)


@pytest.fixture(autouse=True)
def _no_users_from_other_tests(cluster, slapd):
    set_up(cluster, slapd)
    yield
    for name, user in cluster.output("user_list").items():
        if "source" in user:
            cluster.output("user_delete", username=name)


def logged_in(cluster, slapd, group):
    """Returns a new person's name, their session's token and their API token."""
    name = slapd.person(group)
    token = log_in(cluster, name, slapd.password)
    with with_token(cluster, token) as client:
        return name, token, client.exec("token_create", {"name": "own"}).output["token"]


def wait_until_disabled(cluster, name):
    wait_for(f"{name} is disabled", lambda: not entry(cluster, name)["login_enabled"])


@pytest.mark.long
def test_a_leaver_loses_sessions_and_tokens_until_a_good_login(cluster, slapd):
    _, *tokens_of_other = logged_in(cluster, slapd, "staff")
    gone, *tokens_of_gone = logged_in(cluster, slapd, "staff")
    moved, *tokens_of_moved = logged_in(cluster, slapd, "staff")
    slapd.delete(slapd.dn(gone))
    slapd.move(moved, "staff")
    for name, tokens in [(gone, tokens_of_gone), (moved, tokens_of_moved)]:
        wait_until_disabled(cluster, name)
        assert [token_status(cluster, token) for token in tokens] == [401, 401]
        assert status(cluster, name, slapd.password) == 401
    assert [token_status(cluster, token) for token in tokens_of_other] == [200, 200]
    wait_for_answer(cluster.client, gone, "left the LDAP directory")
    unlocked = cluster.exec("user_modify", username=moved, login_enabled=True)
    assert "stays disabled" in str(unlocked.warnings)
    slapd.change(group_dn("staff"), "add", "member", slapd.dn(moved))
    assert status(cluster, moved, slapd.password) == 200
    assert [token_status(cluster, token) for token in tokens_of_moved] == [401, 401]


@pytest.mark.parametrize("new_group", [None, pytest.param("staff", marks=pytest.mark.long)])
def test_problems_name_the_schedules_that_stopped_and_the_permits_that_stay(
    cluster, slapd, new_group
):
    name, token, _ = logged_in(cluster, slapd, "ops")
    service, schedule = f"service-{name}", f"nightly-{name}"
    outsider = cluster.user(service, "exausers")
    with with_token(cluster, token) as client:
        client.exec("permit_issue", {"to": service, "may": ["config_set"], "paths": ["app/web"]})
        client.exec("schedule_add", {"name": schedule, "cron": "@yearly", "job": "config_get"})
    slapd.move(name, "ops", new_group)
    wait_for("the problem", lambda: name in named_problems(cluster))
    assert token_status(cluster, token) == 401
    shown = cluster.cli("status", check=False).stdout
    assert schedule in shown and "(config_set on app/web)" in named_problems(cluster)
    assert "These permits still work" in named_problems(cluster)
    outsider.config_set("app/web", 1)
    public = problems(cluster, cluster.master()) + str(outsider.exec("cluster_info").output)
    assert public.count("permits have stopped") == 2 and name not in public
    cluster.output("schedule_resume", name=schedule, take_over=True)
    assert schedule not in named_problems(cluster)
    cluster.output("user_modify", username=name, login_enabled=False)
    assert "permits" not in named_problems(cluster)


@pytest.mark.parametrize(
    ("mistake", "problem"),
    [
        ({"base": f"ou=typo,{BASE}"}, "directory fails"),
        ({"filter": "(uid=nobody)"}, "admits none"),
        ({"groups": {"exausers": group_dn("ops")}}, "admits none"),
    ],
)
def test_a_failed_search_or_the_loss_of_all_disables_nobody(cluster, slapd, mistake, problem):
    tokens = [logged_in(cluster, slapd, "staff")[1] for _ in range(3)]
    set_up(cluster, slapd, **mistake)
    wait_for("the problem", lambda: problem in named_problems(cluster))
    assert [token_status(cluster, token) for token in tokens] == [200] * 3
    set_up(cluster, slapd)
    wait_for("no problem", lambda: "LDAP" not in named_problems(cluster))


def test_removing_the_directory_disables_its_users(cluster, slapd):
    name, *tokens = logged_in(cluster, slapd, "ops")
    assert f"own of {name}" in str(cluster.exec("user_ldap_remove").check().warnings)
    assert [token_status(cluster, token) for token in tokens] == [401, 401]
    assert status(cluster, name, slapd.password) == 401
    set_up(cluster, slapd)
    assert status(cluster, name, slapd.password) == 200


def test_new_settings_are_checked_once_and_then_not_before_recheck_s(cluster, slapd):
    logged_in(cluster, slapd, "staff")
    set_up(cluster, slapd, recheck_s=3600, filter="(!(cn=hourly))")
    wait_for("the first check", lambda: "cn=hourly" in slapd.log.read_text())
    # The master looks every second whether a check is due.
    time.sleep(3)
    assert slapd.log.read_text().count("cn=hourly") == 1


def test_a_new_master_checks_at_once(make_cluster, slapd):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    set_up(cluster, slapd, recheck_s=3600)
    name, token, _ = logged_in(cluster, slapd, "staff")
    with contextlib.closing(cluster.master()):
        slapd.delete(slapd.dn(name))
    wait_until_disabled(cluster, name)
    assert token_status(cluster, token) == 401
