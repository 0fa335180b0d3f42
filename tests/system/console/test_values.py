"""The page *Values* on a newcomer's first visit, and the overview beside `tiebeam status`.

TIEBEAM_SCREENSHOTS names a folder for pictures of the pages.
"""

import json
import os
from pathlib import Path

import pytest
from playwright.sync_api import expect

from lab.browser import button, card, fill, open_general_form, row, save_value, visit
from values.vault import Vault, new_password, revealed

SIZES = {"desktop": (1280, 800), "phone": (390, 800)}


@pytest.fixture(scope="module")
def cluster(make_module_cluster, sources):
    cluster = make_module_cluster(3)
    Vault(cluster, "app/shop/db")
    cluster.output("config_merge", path="app/shop", value={"workers": 8, "colour": "blue"})
    return cluster


@pytest.fixture
def page(profile, cluster):
    return profile.open(cluster.nodes[0], "config")


def check_sizes(page, name):
    for size, (width, height) in SIZES.items():
        page.set_viewport_size({"width": width, "height": height})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        if folder := os.environ.get("TIEBEAM_SCREENSHOTS"):
            page.screenshot(path=Path(folder, f"{name}-{size}.png"), caret="initial")
    page.set_viewport_size({"width": 1280, "height": 800})


def edit(page, key):
    button(row(card(page, "Values"), key), "Edit").click()


def test_a_value_is_in_sight_and_is_edited_where_it_stands(page, cluster):
    expect(row(card(page, "Values"), "workers")).to_be_in_viewport()
    expect(card(page, "Changes")).to_contain_text("schema of app/shop/db")
    check_sizes(page, "values")
    edit(page, "workers")
    expect(page.locator(".editor textarea")).to_be_focused()
    expect(button(page, "Save")).to_be_disabled()
    fill(page, value="160")
    expect(page.locator(".editor ins")).to_have_text("160")
    fill(page, value="16", **{"-reason": "the sale"})
    expect(page.locator(".editor ins")).to_have_text("16")
    check_sizes(page, "edit")
    save_value(page, "16")
    expect(row(card(page, "Values"), "workers")).to_contain_text("16")
    jobs = json.loads(cluster.cli("history", "-j", "--where", "path=app/shop/workers").stdout)
    assert [job["reason"] for job in jobs] == ["the sale"], "what was only typed has no record"


def test_the_button_stays_in_sight_on_a_phone_when_the_diff_appears(page):
    page.set_viewport_size({"width": 390, "height": 500})
    row(card(page, "Values"), "colour").evaluate("row => row.scrollIntoView({block: 'end'})")
    # The field is then in sight, so its focus does not move the editor to the screen's middle.
    page.evaluate("scrollBy(0, 150)")
    edit(page, "colour")
    fill(page, value="{light: white, dark: black, other: grey}")
    expect(page.locator(".editor [aria-live]")).to_contain_text("grey")
    expect(button(page, "Save")).to_be_in_viewport(ratio=1)


def test_an_edit_stops_at_a_colleagues_change_and_keeps_its_text(page, cluster):
    edit(page, "colour")
    fill(page, value="red")
    expect(button(page, "Save")).to_be_enabled()
    cluster.client.config_set("app/shop/colour", "green")
    button(page, "Save").click()
    expect(page.locator(".editor [role=alert]")).to_contain_text("the last change")
    expect(page.locator(".editor textarea")).to_have_value("red")
    assert cluster.client.config_get("app/shop/colour") == "green"


def test_a_typed_secret_is_saved_and_is_in_no_link(page, cluster):
    password = new_password()
    edit(page, "pw")
    fill(page, value=password)
    expect(button(page, "Save")).to_be_enabled()
    assert password not in page.locator(".editor a").last.get_attribute("href")
    save_value(page, password)
    assert revealed(cluster, "app/shop/db/pw") == password


def test_a_preview_says_nothing_of_approvals_without_that_rule(page):
    visit(page, "config/app/shop/workers")
    open_general_form(page)
    button(page, "Preview").click()
    expect(button(page, "Start")).to_be_visible()
    assert "approval" not in page.locator("#answer").inner_text()


def test_the_overview_agrees_with_status_on_problems_and_spare_voters(page, cluster):
    cluster.output("master_change", nids=[11])
    visit(page, "")
    expect(card(page, "Nodes")).to_contain_text("survives the loss of 1 voter")
    expect(card(page, "Problems")).to_have_count(0)
    cluster.nodes[2].kill9()
    expect(card(page, "Nodes")).to_contain_text("survives no other failure")
    expect(card(page, "Problems")).to_contain_text("n13")
    check_sizes(page, "overview")
