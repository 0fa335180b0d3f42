"""Logins by LDAP and OpenID Connect in Chromium."""

import contextlib

import pytest
from playwright.sync_api import expect

from lab.browser import (
    button,
    card,
    choose_in_account,
    edit_value,
    fill,
    findings,
    log_in,
    row,
    save_value,
    shown_job,
)
from lab.cluster import PASSWORD
from lab.nginx import manuals_proxy
from lab.oidc import new_verifier, open_provider
from lab.slapd import group_dn, open_slapd
from lab.team import issue_permits
from lab.totp import Clock, Factor
from sign_on.logins import rpc


@pytest.fixture(scope="module")
def cluster(make_module_cluster, sources):
    return make_module_cluster(3, environment=sources)


@contextlib.contextmanager
def provider_for(cluster, folder, bases):
    with open_provider(folder, [f"{base}/console/" for base in bases]) as provider:
        cluster.output("user_oidc_set", provider.settings())
        yield provider


@pytest.fixture
def provider(cluster, tmp_path):
    with provider_for(cluster, tmp_path, [node.url for node in cluster.nodes]) as provider:
        yield provider


def replace_master(cluster):
    cluster.master().kill9()
    cluster.master()


def answer_provider(page, subject, meanwhile=lambda: None):
    # The browser logs a message if typing comes before the provider's `autofocus`.
    expect(page.locator("[name=login]")).to_be_focused()
    page.locator("[name=login]").fill(subject)
    page.locator("[name=password]").fill("any")
    page.keyboard.press("Enter")
    consent = page.get_by_role("button", name="Continue")
    expect(consent).to_be_focused()
    meanwhile()
    consent.click()


def test_the_password_form_serves_ldap(profile, cluster, follower, tmp_path):
    with open_slapd(tmp_path) as slapd:
        cluster.output("user_ldap_set", slapd.settings())
        page, name = profile.open(follower, "access", user=None), slapd.person("ops")
        expect(button(page, "Log in")).to_be_visible()
        expect(button(page, "Single sign-on")).to_have_count(0)
        log_in(page, name, slapd.password)
        expect(row(page, name)).to_contain_text("LDAP")
    choose_in_account(page, "Log out")
    page.get_by_label("User").fill("other")
    page.get_by_label("Password").fill("any")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("the LDAP directory fails")
    cluster.output("user_ldap_remove")


@pytest.fixture(scope="module")
def permits(cluster):
    issue_permits(cluster)


@pytest.fixture
def team(cluster, permits):
    cluster.client.config_set("app/web", {"foreign": 1})
    cluster.client.config_set("app/shop", {"workers": 8})


def change_a_value_of_the_team(page, cluster, user):
    expect(card(page, "Values").locator(".branch a")).to_have_text(["app", "shop", "workers"])
    edit_value(page, "workers")
    save_value(page, "9")
    assert cluster.client.config_get("app/shop/workers") == 9
    row(card(page, "Changes"), user).get_by_role("link").first.click()
    assert cluster.client.info(shown_job(page, "ok"))["user"] == user


@pytest.mark.long
@pytest.mark.usefixtures("team")
def test_a_team_works_after_a_login_by_ldap(profile, cluster, follower, tmp_path):
    with open_slapd(tmp_path) as slapd:
        cluster.output("user_ldap_set", slapd.settings(groups={"shop": [group_dn("staff")]}))
        page = profile.open(follower, "config", user=None)
        log_in(page, name := slapd.person("staff", name="lena"), slapd.password)
        change_a_value_of_the_team(page, cluster, name)
    cluster.output("user_ldap_remove")


@pytest.mark.long
@pytest.mark.usefixtures("team")
def test_a_team_works_after_a_single_sign_on(profile, cluster, follower, provider):
    cluster.output("user_oidc_set", provider.settings(groups={"shop": ["/shop"]}))
    page = profile.open(follower, "config", user=None)
    button(page, "Single sign-on").click()
    answer_provider(page, provider.person("olga", "/shop"))
    change_a_value_of_the_team(page, cluster, "olga")


@pytest.mark.long
def test_a_login_goes_on_across_a_change_of_master(profile, cluster, follower, provider):
    old = cluster.master()
    page = profile.open(follower, "jobs?name=user_sync", user=None)
    button(page, "Single sign-on").click()
    answer_provider(page, provider.person("jane", "/ops"), lambda: replace_master(cluster))
    expect(row(page, "user_sync").first).to_be_visible()
    assert page.url == f"{follower.url}/console/jobs?name=user_sync"
    expect(page.locator("header")).to_contain_text("jane")
    assert cluster.master() is not old
    old.start()


def test_a_refusal_is_explained(profile, follower, provider, node_modules):
    page = profile.open(follower, user=None)
    button(page, "Single sign-on").click()
    page.get_by_role("link", name="Cancel").click()
    expect(page.get_by_role("alert")).to_contain_text("The provider has refused the login: ")
    button(page, "Single sign-on").click()
    answer_provider(page, provider.person("outsider", "/others"))
    expect(page.get_by_role("alert")).to_contain_text("in none of the mapped groups")
    assert not findings(page, "sign-on", node_modules)


def test_the_code_of_another_login_is_only_shown(profile, cluster, provider, node_modules):
    verifier, challenge = new_verifier()
    begun = rpc(cluster, "oidc_begin", challenge).json()["result"]
    page = profile.context.new_page()
    page.goto(begun["url"])
    answer_provider(page, provider.person("kim", "/staff"))
    expect(page.locator("dialog")).to_contain_text("Paste it nowhere else")
    assert not findings(page, "code", node_modules)
    code = page.get_by_label("Code", exact=True).input_value()
    assert code not in page.url
    login = rpc(cluster, "oidc_finish", code, verifier, begun["redirect_uri"]).json()["result"]
    assert login["user"] == "kim"


@pytest.mark.long
def test_a_login_behind_nginx_survives_the_death_of_its_node(profile, cluster, follower, tmp_path):
    first = cluster.master()
    addresses = [first.address, *(node.address for node in cluster.nodes if node is not first)]
    with (
        manuals_proxy(tmp_path, addresses) as public,
        provider_for(cluster, tmp_path, [public]) as provider,
    ):
        changed = cluster.exec("general_settings", changes={"console": {"public_url": public}})
        cluster.output("config_wait", revision=changed.revision)
        # The login begins at a node's own address, and moves to the public one.
        page = profile.open(follower, "access", user=None)
        button(page, "Single sign-on").click()
        answer_provider(page, provider.person("ann", "/ops"), lambda: replace_master(cluster))
        expect(row(page, "ann")).to_contain_text("OIDC")
        assert page.url == f"{public}/console/access"
        page.close()


def test_the_form_enrols_a_factor_and_a_job_asks_for_a_fresh_code(
    profile, make_cluster, sources, tmp_path
):
    clock = Clock(tmp_path)
    cluster = make_cluster(environment=sources | clock.environment)
    cluster.client.config_set("app/port", 1)
    login = {"totp_groups": ["exaadm"], "totp_jobs": ["config_set", "config_change"]}
    cluster.client.login()
    cluster.output("general_settings", changes={"login": login})
    page = profile.open(cluster.nodes[0], "config/app", user=None)
    page.get_by_label("User").fill("admin")
    page.get_by_label("Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    expect(page.get_by_role("img", name="QR code")).to_be_visible()
    factor = Factor(page.locator("dialog code").inner_text(), clock)

    def type_code(code):
        page.get_by_label("Code", exact=True).fill(code)
        page.keyboard.press("Enter")

    type_code(factor.wrong_code())
    expect(page.get_by_role("alert")).to_contain_text("The code is wrong")
    type_code(factor.code())
    edit_value(page, "port")
    clock.advance(400)
    fill(page, value="2")
    button(page, "Save").click()
    expect(page.locator("dialog[open]")).to_contain_text("needs a fresh code")
    type_code(factor.code())
    expect(page.locator(".editor")).to_have_count(0)
    expect(row(page, "port").first).to_contain_text("2")
