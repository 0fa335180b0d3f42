"""*Values* and the search with more values than one read returns."""

import pytest
from playwright.sync_api import expect

from lab.browser import button, card, edit_value, row, save_value, search
from lab.team import issue_permits
from limits.bulk import shop, store_shop

DEEP = "app/shop/web/db/pool/max-idle"


@pytest.fixture(scope="module")
def cluster(make_module_cluster, sources):
    cluster = make_module_cluster(environment=sources)
    issue_permits(cluster)
    store_shop(cluster, "app/shop")
    cluster.client.config_set("app/web/max-idle", 9)
    return cluster


@pytest.fixture(params=["dana", pytest.param("admin", marks=pytest.mark.long)])
def user(request):
    return request.param


def names(page, title):
    return card(page, title).locator("td:first-child a")


def unfold(page, path):
    fold = button(page, f"Keys of {path}")
    if fold.get_attribute("aria-expanded") == "false":
        fold.click()


def test_the_tree_opens_level_by_level_and_a_value_is_edited(profile, cluster, user):
    cluster.client.config_set(DEEP, 5)
    page = profile.open(cluster.nodes[0], "config", user)
    unfold(page, "app/shop")
    expect(names(page, "Values")).to_contain_text(list(shop()))
    expect(button(page, "licence")).to_have_count(0)
    for path in ("app/shop/web", "app/shop/web/db", "app/shop/web/db/pool"):
        unfold(page, path)
    expect(row(card(page, "Values"), "password")).to_contain_text("secret")
    edit_value(page, "max-idle")
    save_value(page, "6")
    expect(row(card(page, "Values"), "max-idle").locator("code")).to_have_text("6")
    assert cluster.client.config_get(DEEP) == 6


@pytest.mark.long
def test_the_filter_finds_keys_and_values_that_were_not_read(profile, cluster, user):
    page = profile.open(cluster.nodes[0], "config/app/shop", user)
    for text, shown in [
        ("MAX-I", ["web", "db", "pool", "max-idle"]),
        ("l-42", ["web", "licence"]),
        ("sesame", []),
        ("db/pool", ["web", "db", "pool"]),
        ("", list(shop())),
    ]:
        page.get_by_label("Filter").fill(text)
        expect(names(page, "Values")).to_have_text(shown)


@pytest.mark.long
def test_a_map_of_large_values_says_that_it_is_cut(profile, cluster):
    page = profile.open(cluster.nodes[0], "config/app/shop/catalog")
    expect(card(page, "Values")).to_contain_text("has more keys than are shown")
    page.get_by_label("Filter").fill("t44")
    expect(row(card(page, "Values"), "t44")).to_contain_text("catalog 44")


def test_the_search_finds_a_deep_key_that_the_user_may_read(profile, cluster, user):
    page = profile.open(cluster.nodes[0], user=user)
    search(page, "max-i")
    expect(names(page, "Paths")).to_have_text(["app/web/max-idle"] * (user == "admin") + [DEEP])
    button(page, DEEP).click()
    expect(card(page, "Values").locator("code")).to_have_text(str(cluster.client.config_get(DEEP)))
