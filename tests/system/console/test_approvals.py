"""The two-person rule: `admin` plans and applies, and `lea` approves."""

import contextlib

import pytest
from playwright.sync_api import expect

from lab.approvals import REFUSAL, Rule, ask, listed, new_value, plan
from lab.browser import (
    MARKUP,
    Profile,
    button,
    card,
    fill,
    findings,
    row,
    shown_job,
    unreached_by_tab,
    visit,
)
from lab.cluster import PASSWORD
from values.vault import new_password, revealed


@pytest.fixture(scope="module")
def cluster(template_cluster):
    return template_cluster(1)


@pytest.fixture(scope="module")
def page(browser, cluster):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile.open(cluster.nodes[0])


@pytest.fixture(scope="module", autouse=True)
def rule(cluster):
    return Rule(cluster).turn_on()


@pytest.fixture(scope="module")
def lea(browser, cluster, rule):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile.open(cluster.nodes[0], user="lea")


def approve(page, planned):
    visit(page, f"jobs/{planned}")
    button(page, "Approve").click()
    expect(page.locator("main")).to_contain_text("Approved by lea")


def test_a_change_is_planned_approved_and_applied(page, lea, cluster):
    visit(page, "start/config_set?path=app/port&value=443")
    page.get_by_label("Reason").fill(MARKUP)
    button(page, "Preview").click()
    button(page, "Start").click()
    expect(page.get_by_role("alert")).to_contain_text(REFUSAL)
    page.once("dialog", lambda question: question.accept())
    planned = page.locator("#answer").get_by_role("link", name="plan").inner_text().split()[-1]
    visit(page, f"jobs/{planned}")
    button(page, "Ask for an approval").click()
    button(page, "Apply").click()
    expect(page.locator(".notice.bad")).to_contain_text(REFUSAL)
    expect(button(page, "Approve")).to_have_count(0)

    approve(lea, planned)
    expect(lea.locator(".change")).to_have_text("app/port not set → 443")
    expect(lea.locator(".cause")).to_contain_text(f"admin: {MARKUP}")
    expect(button(lea, "Apply")).to_have_count(0)
    assert cluster.exec("config_get", path="app/port").name == "FAILED"

    expect(page.locator(".notice.good")).to_contain_text("Approved by lea")
    button(page, "Apply").click()
    expect(page.locator(".cause")).to_contain_text(f"{MARKUP}. Approved by lea as plan {planned}")
    shown_job(page, "ok")
    assert cluster.client.config_get("app/port") == 443
    page.go_back()
    expect(page.locator("main .notice")).to_contain_text("was used by job")
    expect(button(page, "Apply")).to_have_count(0)


@pytest.fixture(scope="module")
def dana(browser, cluster, rule):
    rule.run("group_create", groupname="shop", groupid=3001)
    rule.user("dana", "shop")
    rule.run("permit_issue", to="group:shop", paths=["app/shop"], may=["team"])
    with contextlib.closing(Profile(browser)) as profile:
        yield profile.open(cluster.nodes[0], user="dana")


def ask_in_editor(page, path, text, reason):
    """Returns the id of the plan."""
    visit(page, f"config/{path}")
    button(page, "Edit").click()
    fill(page, value=text, **{"-reason": reason})
    expect(button(page.locator(".editor"), "Ask for an approval")).to_be_enabled()
    expect(button(page, "Save")).to_have_count(0)
    button(page, "Ask for an approval").click()
    expect(page.locator("main")).to_contain_text("has asked for an approval")
    return page.url.rpartition("/")[2]


@pytest.mark.parametrize("asker", ["dana", pytest.param("page", marks=pytest.mark.long)])
def test_the_editor_asks_for_an_approval_with_its_reason(request, asker, lea, cluster, rule):
    page, path, reason = request.getfixturevalue(asker), "app/shop/seats", f"CHG 77 {MARKUP}"
    rule.run("config_set", path=path, value=1)
    planned = ask_in_editor(page, path, "2", reason)
    assert len(page.context.pages) == 1
    assert listed(rule.lea)[planned]["reason"] == reason
    assert cluster.client.config_get(path) == 1
    approve(lea, planned)
    expect(lea.locator(".cause")).to_contain_text(reason)
    expect(page.locator(".notice.good")).to_contain_text("Approved by lea")
    button(page, "Apply").click()
    expect(page.locator(".cause")).to_contain_text(f"as plan {planned}")
    assert cluster.client.info(shown_job(page, "ok"))["reason"] == reason
    assert cluster.client.config_get(path) == 2


@pytest.mark.long
def test_a_secret_from_the_editor_is_approved_unseen_and_typed_again(dana, lea, cluster, rule):
    path, password = "app/shop/db_password", new_password()
    rule.run("config_set", path=path, value=new_password(), secrets=[path])
    approve(lea, planned := ask_in_editor(dana, path, password, "it has leaked"))
    assert password not in lea.content() + str(cluster.client.info(planned))
    expect(dana.locator(".notice.good")).to_contain_text("Approved by lea")
    button(dana, "Apply").click()
    fill(dana, value=password)
    button(dana, "Start").click()
    assert cluster.client.info(shown_job(dana, "ok"))["reason"] == "it has leaked"
    assert revealed(cluster, path) == password


@pytest.mark.long
def test_an_approver_finds_a_request_and_rejects_it(page, lea, cluster, rule, node_modules):
    admin, port = cluster.client, {"path": "app/shop/port", "value": 443}
    rule.run("config_set", port, value=80)
    ask(admin, planned := plan(admin, "config_set", port, reason="CHG 812: serve the shop by TLS"))
    ask(admin, marked := plan(admin, "config_set", new_value(), reason=MARKUP), ttl_s=604_800)
    rule.approved("group_create", {"groupname": "webops", "groupid": 3200}, reason="a new team")
    visit(lea, "approvals")
    expect(row(lea, MARKUP)).to_contain_text("waiting")
    expect(row(lea, "group_create")).to_contain_text("approved")
    size = lea.viewport_size
    assert not (found := findings(lea, "requests", node_modules)), found
    lea.set_viewport_size(size)
    row(lea, "CHG 812").get_by_role("link", name="Review").click()
    expect(lea.locator(".change")).to_have_text("app/shop/port 80 → 443")
    assert not (found := findings(lea, "requested", node_modules)), found
    lea.set_viewport_size(size)

    rule.run("config_set", port, value=81)
    visit(lea, "approvals")
    expect(row(lea, "CHG 812")).to_contain_text("stale")
    row(lea, "CHG 812").get_by_role("link", name="Review").click()
    expect(lea.locator(".notice.bad")).to_contain_text("stale: app/shop/port")
    lea.get_by_role("link", name="Reject").click()
    lea.get_by_label("Reason").fill(MARKUP)
    button(lea, "Preview").click()
    button(lea, "Start").click()
    shown_job(lea, "ok")
    visit(page, f"jobs/{planned}")
    expect(page.locator(".notice.bad")).to_contain_text(f"rejected by lea: {MARKUP}")
    expect(button(page, "Apply")).to_have_count(0)
    visit(page, f"jobs/{marked}")
    expect(page.get_by_role("link", name="Withdraw")).to_be_visible()


@pytest.mark.long
def test_the_open_form_starts_its_plan_after_the_approval(page, lea):
    visit(page, "start/command_run")
    fill(page, argv="/bin/sh\n-c\necho agreed")
    button(page, "Preview").click()
    answer = page.locator("#answer")
    button(answer, "Start").click()
    expect(page.get_by_role("alert")).to_contain_text(REFUSAL)
    approve(lea, answer.get_by_role("link", name="plan").inner_text().split()[-1])
    expect(lea.get_by_text("echo agreed").last).to_be_visible()
    expect(card(lea, "Preview")).to_contain_text("n11")
    button(answer, "Start").click()
    expect(page.locator(".output")).to_have_text("agreed")


@pytest.mark.long
def test_a_secret_is_hidden_from_the_approver_and_typed_again(page, lea, cluster, node_modules):
    user = {"username": "gina", "userid": 4000, "group": "exausers", "password": PASSWORD}
    approve(lea, planned := plan(cluster.client, "user_create", user))
    expect(lea.locator(".notice", has_text="cannot review")).to_contain_text("password")
    assert PASSWORD not in lea.content()
    assert not (found := findings(lea, "approved", node_modules)), found
    assert not unreached_by_tab(lea)
    visit(page, f"jobs/{planned}")
    button(page, "Apply").click()
    fill(page, password=PASSWORD)
    button(page, "Start").click()
    shown_job(page, "ok")
    cluster.connect("gina").login()


@pytest.mark.long
def test_an_applied_plan_keeps_its_countdown(page, lea, cluster):
    approve(lea, planned := plan(cluster.client, "config_set", new_value(), confirm_within_s=600))
    expect(card(lea, "Preview")).to_contain_text("within 600 s")
    visit(page, f"jobs/{planned}")
    button(page, "Apply").click()
    button(page, "Confirm").click()
    expect(page.get_by_role("timer")).to_be_hidden()


@pytest.mark.long
def test_an_administrator_outside_the_group_cannot_approve(profile, cluster, rule):
    rule.user("otto", "exaadm")
    planned = plan(cluster.client, "config_set", new_value())
    page = profile.open(cluster.nodes[0], f"jobs/{planned}", "otto")
    button(page, "Approve").click()
    expect(page.locator(".notice.bad")).to_contain_text("leads")
