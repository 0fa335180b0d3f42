"""The sidebar, the search, menus, words and charts."""

import contextlib
import re
from datetime import UTC, datetime, timedelta
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from lab.browser import (
    MARKUP,
    Profile,
    button,
    card,
    choose_in_account,
    field,
    row,
    search,
    section,
    shown_job,
    visit,
)
from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.templates import Template, shell

SIDEBAR = [
    "Overview",
    "Cluster Nodes Databases Devices Firmware",
    "Configuration Values Templates Files",
    "Activity Jobs Approvals Schedules History",
    "Settings Access Feeds Plug-ins",
]


@pytest.fixture(scope="module")
def cluster(template_cluster):
    """Has the template `motd`, and the schedule `tick`, which has run and is paused."""
    cluster = template_cluster(1)
    call = {"job": "config_set", "params": {"path": "app/tick", "value": 1}}
    cluster.output("schedule_add", call, name="tick", cron="* * * * * *")
    Template(cluster, "motd").install()
    wait_for("a run", lambda: list(cluster.client.history(path="app/tick", outcome="ok")))
    cluster.output("schedule_pause", name="tick")
    return cluster


@pytest.fixture(scope="module")
def page(browser, cluster):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile.open(cluster.nodes[0])


def test_the_sidebar_has_its_groups_and_folds_on_a_phone(page):
    visit(page, "feeds")
    expect(page.locator("#pages > div")).to_have_text(SIDEBAR)
    expect(section(page, "Feeds")).to_have_attribute("aria-current", "page")
    page.set_viewport_size({"width": 390, "height": 720})
    expect(section(page, "Nodes")).to_be_hidden()
    button(page, "Menu").press("Enter")
    section(page, "Nodes").press("Enter")
    expect(row(page, "n11")).to_contain_text("master")
    expect(section(page, "Nodes")).to_be_hidden()
    page.set_viewport_size({"width": 1280, "height": 720})


def test_the_search_opens_a_page_that_leads_to_its_history(page, cluster):
    job = cluster.client.config_set("app/found", 1).job_id
    for text, path, title in [
        (job, f"jobs/{job}", "Set app/found ok"),
        ("app/found", "config/app/found", "app/found"),
        ("n11", "nodes/n11", "Node n11 online"),
        (" motd ", "templates/motd", "Template motd up to date"),
        ("tick", "schedules/tick", "Schedule tick paused"),
    ]:
        search(page, text)
        expect(page).to_have_url(f"{cluster.nodes[0].url}/console/{path}")
        expect(page.locator("h1")).to_contain_text(title)
        expect(page.locator(".page > .actions .primary")).to_have_count(1)
        button(page, "What happened?").click()
        expect(page.locator(".notice.busy")).to_contain_text(text.strip())


@pytest.mark.long
def test_the_search_takes_a_user_to_the_history_and_any_other_text_to_a_list(page):
    search(page, "admin")
    expect(field(page, "about")).to_have_value("admin")
    for text in (MARKUP, "javascript:alert(1)", "../x?a=1&b#c%", "__proto__"):
        search(page, text)
        expect(field(page, "text")).to_have_value(text)
        expect(button(page, f"Jobs that mention “{text}”")).to_be_visible()
        expect(page.locator("main :is(img, .stale, a:not([href^='/console/']))")).to_have_count(0)


def test_jobs_and_names_in_sentences_are_links(page, cluster):
    template = Template(cluster, "motd")
    template.wait(change := template.change("two")).check()
    wait_for_record(cluster, template.row()["last"]["job"])
    visit(page, "history?about=template:motd")
    for folder, name in (("jobs", change.job_id), ("config", "app/motd"), ("templates", "motd")):
        link = button(page.locator(".notice.busy"), name).first
        expect(link).to_have_attribute("href", f"/console/{folder}/{name}")


def test_a_row_has_one_action_and_a_menu_for_the_keyboard(page):
    visit(page, "schedules")
    expect(row(page, "tick").locator(".button:visible")).to_have_text(["Resume"])
    button(page, "Actions").press("Enter")
    page.keyboard.press("Tab")
    expect(button(page, "Edit")).to_be_focused()
    page.keyboard.press("Escape")
    expect(button(page, "Actions")).to_be_focused()
    for key in ("Enter", "Tab", "Tab"):
        page.keyboard.press(key)
    expect(page.locator(".danger:focus")).to_have_text("Remove")
    page.keyboard.press("Enter")
    expect(page.locator("h1 small")).to_have_text("schedule_remove")


def test_a_form_has_the_summary_as_its_title_and_words_as_labels(page, cluster):
    summary = cluster.client.call("job_desc", ["user_create"])[1][0]
    visit(page, "start/user_create")
    expect(page.locator("h1")).to_have_text(f"{summary} user_create")
    expect(page.get_by_label("User name", exact=True)).to_have_attribute("name", "username")
    expect(page.locator("label", has_text="_")).to_have_count(0)


def test_a_paused_schedule_is_not_counted_as_ok(page):
    visit(page, "")
    expect(page.locator(".tile.doubtful", has_text="Schedules")).to_have_text("Schedules 1 paused")


def test_jobs_have_three_filters_in_sight_and_a_switch_for_automatic_runs(page):
    visit(page, "jobs")
    expect(page.locator(".filter label:visible")).to_have_text(["Text", "Outcome", "Since"])
    page.get_by_text("More", exact=True).click()
    expect(page.locator(".filter:visible")).to_have_count(10)
    automatic = [row(page, "template_apply"), row(page, "app/tick")]
    for rows in automatic:
        expect(rows.first).to_be_visible()
    page.get_by_label("Only started by hand").click()
    expect(row(page, "schedule_pause")).to_be_visible()
    for rows in automatic:
        expect(rows).to_have_count(0)


@pytest.mark.long
def test_a_recent_time_is_an_age_and_the_account_switches_its_zone(browser, cluster):
    job = wait_for_record(cluster, cluster.client.config_set("app/aged", 1).job_id)
    at = datetime.fromisoformat(cluster.client.info(job)["stages"]["submitted"])
    with contextlib.closing(Profile(browser, timezone_id="Asia/Tokyo")) as profile:
        profile.context.clock.set_fixed_time(at + timedelta(minutes=4.5))
        page = profile.open(cluster.nodes[0], "jobs?path=app/aged")
        shown = page.locator("tbody time")
        expect(shown).to_have_text("4 min ago")
        expect(shown).to_have_attribute("title", f"{at + timedelta(hours=9):%F %T} GMT+9")
        choose_in_account(page, "Show times in UTC")
        expect(shown).to_have_attribute("title", f"{at:%F %T} UTC")
        expect(page.locator("thead")).to_contain_text("Submitted (UTC)")


@pytest.mark.parametrize(
    ("since", "unit"), [("", "hour"), pytest.param("7d", "day", marks=pytest.mark.long)]
)
def test_jobs_are_stacked_by_outcome_and_a_click_filters_the_list(page, cluster, since, unit):
    text = f"{unit} {MARKUP}"
    for script in ("true", "true", "false"):
        job = cluster.client.start("command_run", {"argv": shell(script)}, reason=text)
        wait_for_record(cluster, job)
    visit(page, f"jobs?text={quote(text)}" + (since and f"&since={since}"))
    chart = card(page, f"Jobs by {unit}")
    expect(chart.locator(".legend span")).to_have_text(["2 ok", "1 failed"])
    expect(chart.locator("rect.good").first).to_be_visible()
    # A new hour may begin between the jobs.
    column = chart.locator("a:has(rect.bad)")
    counts = re.findall(r"(\d+) (?:ok|failed)", column.get_attribute("aria-label"))
    column.click()
    expect(page).to_have_url(re.compile("until="))
    expect(field(page, "text")).to_have_value(text)
    expect(row(page, MARKUP)).to_have_count(sum(map(int, counts)))


@pytest.mark.long
def test_a_chart_loads_after_its_page_and_once_a_minute(profile, cluster):
    now, calls = datetime.now(UTC), []
    profile.context.clock.set_fixed_time(now)
    profile.context.on("request", lambda request: calls.append(request.post_data or ""))
    page = profile.open(cluster.nodes[0])

    def places(text):
        page.evaluate("0")
        return [at for at, call in enumerate(calls) if text in call]

    expect(page.locator(".chart a").first).to_be_visible()
    profile.context.clock.set_fixed_time(now + timedelta(seconds=59))
    for value in range(3):
        job = cluster.client.config_set("app/news", value).job_id
        expect(button(card(page, "Recent changes"), job)).to_be_visible()
    [counted] = places('"count"')
    assert counted > places('["config_log"')[0]
    profile.context.clock.set_fixed_time(now + timedelta(seconds=61))
    wait_for("the next count", lambda: len(places('"count"')) == 2)


@pytest.mark.long
def test_the_last_20_runs_are_bars_by_duration_and_outcome(page, cluster):
    template = Template(cluster, "often")
    template.set(auto=False)
    jobs = [template.apply().check().job_id for _ in range(20)]
    template.set("broken", auto=False, check=shell("sleep 1; false"))
    jobs = [*jobs[1:], wait_for_record(cluster, template.apply().job_id)]
    visit(page, "templates/often")
    bars = card(page, "The last runs").locator("rect")
    expect(bars).to_have_class(19 * ["good"] + ["bad"])
    expect(page.locator(".legend span")).to_have_text(["19 ok", "1 failed"])
    stages = [cluster.client.info(job)["stages"] for job in jobs]
    read = datetime.fromisoformat
    took = [read(one["finished"]) - read(one["submitted"]) for one in stages]
    heights = [float(bar.get_attribute("height")) for bar in bars.all()]
    assert heights == pytest.approx([100 * one / max(took) for one in took], abs=5)
    bars.last.click()
    assert shown_job(page, "failed") == jobs[-1]
    expect(section(page, "Templates")).to_have_text("Templates 1 not ok")
    cluster.output("template_remove", name="often")


@pytest.mark.long
def test_a_run_of_a_schedule_is_a_bar_that_leads_to_its_job(page):
    visit(page, "schedules/tick")
    card(page, "The last runs").get_by_role("link", name="ok after").first.click()
    expect(page.locator("h1")).to_contain_text("Set app/tick ok")
