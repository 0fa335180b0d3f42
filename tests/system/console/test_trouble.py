"""The demo with four machines off, a failed firmware update and a dead webhook.

TIEBEAM_SCREENSHOTS names a folder for pictures of the pages.
"""

import contextlib
import json
import re
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from lab.browser import (
    Profile,
    button,
    field,
    findings,
    log_in,
    row,
    section,
    shown_job,
    unreached_by_tab,
    visit,
)
from lab.cluster import wait_for
from lab.demo import open_demo
from lab.nginx import manuals_proxy
from lab.prometheus import dashboard_queries, open_prometheus, series
from lab.receiver import Receiver

OFF = ["node-01", "node-02", "node-03", "node-04"]


def run(demo, job, /, **params):
    status, errors = demo.run(f"tiebeam exec -j -c {job} -A '{json.dumps(params)}' >output")
    assert status == 0, errors
    return json.loads((demo.folder / "output").read_text() or "null")


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as receiver:
        receiver.status = 410
        yield receiver


@pytest.fixture(scope="module")
def demo(tmp_path_factory, receiver, sources):
    with open_demo(tmp_path_factory.mktemp("demo"), variables=sources) as demo:
        run(demo, "general_settings", changes={"devices": {"probe_every_s": 5}})
        run(demo, "device_power", devices=OFF[:3], to="off")
        run(demo, "feed_set", name="oncall", to=receiver.url)
        yield demo


@pytest.fixture(scope="module")
def addresses(demo):
    return [node["address"] for node in run(demo, "node_list").values()]


@pytest.fixture(scope="module")
def ask(demo, addresses, tmp_path_factory):
    login = [demo.environment[f"TIEBEAM_{name}"] for name in ("CA", "USER", "PASSWORD_FILE")]
    with open_prometheus(tmp_path_factory.mktemp("prometheus"), addresses, *login) as ask:
        yield ask


def open_console(profile, demo, url):
    page = profile.context.new_page()
    page.goto(url)
    log_in(page, password=Path(demo.environment["TIEBEAM_PASSWORD_FILE"]).read_text().strip())
    return page


@pytest.fixture(scope="module")
def page(browser, demo, addresses):
    with contextlib.closing(Profile(browser)) as profile:
        yield open_console(profile, demo, f"https://{addresses[1]}/console/")


def alerts(ask, *states):
    found = [one["labels"] for one in ask("alerts")["alerts"] if one["state"] in states]
    subjects = [(one["alertname"], one.get("device") or one.get("feed")) for one in found]
    return {subject for subject in subjects if subject[1]}


@pytest.mark.long
@pytest.mark.parametrize(
    "states", [("pending", "firing"), pytest.param(("firing",), marks=pytest.mark.long)], ids=str
)
def test_prometheus_has_an_alert_for_each_trouble(ask, states):
    wanted = {("TiebeamFirmwareFailed", "web-03"), ("TiebeamFeedStuck", "oncall")}
    wanted |= {("TiebeamDeviceDown", name) for name in OFF}
    wait_for("the alerts", lambda: alerts(ask, *states) == wanted, limit=240, pause=1)
    print(" or ".join(states), *sorted(alerts(ask, *states)), sep="\n")
    for query in dashboard_queries():
        assert series(ask, query)


def test_the_overview_names_each_trouble(page, ask):
    series(ask, 'tiebeam_devices{state="off"} == 4')
    visit(page, "")
    problems = page.locator("main .notice.bad")
    expect(problems).to_contain_text(["the feed oncall is stuck", "4 of 12 devices are off"])
    expect(problems.last.get_by_role("link")).to_have_text(OFF)
    expect(row(page, "firmware_update")).to_contain_text(re.compile("web-03.*failed", re.S))
    expect(page.locator(".tile").first).to_have_text("Nodes 3 ok")
    expect(page.locator("main")).not_to_contain_text('{"')
    print(*page.locator("main .notice, .tile, tr:has(.error)").all_inner_texts(), sep="\n")


def test_the_history_counts_failed_jobs_as_the_overview_does(page):
    visit(page, "")
    expect(page.locator(".tile").last).to_have_text("Jobs, 24 h 1 failed")
    visit(page, "history")
    expect(page.locator("main .notice p")).to_contain_text(["has 1 failed job,"])


@pytest.mark.long
def test_axe_finds_nothing_on_any_page(page, demo, node_modules):
    run(demo, "schedule_add", name="nightly", cron="30 2 * * *", job="history_verify")
    run(demo, "token_create", name="ci")
    run(demo, "permit_issue", to="group:monitor", may=["device_reboot"], devices="group:web")
    run(demo, "firmware_update", devices="group:db")
    visit(page, "")
    failed = row(page, "firmware_update").get_by_role("link").first.inner_text()
    database = run(demo, "db_list")[0]
    bucket = next(iter(run(demo, "bucketfs_info")["buckets"]))
    rollout = run(demo, "template_list")[0]["last"]["job"]
    for name, (path, text) in {
        "overview": ("", "4 of 12 down"),
        "databases": ("databases", database),
        "database": (f"databases/{database}", "db_create"),
        "devices": ("devices", "Reboot"),
        "device": ("devices/web-03", "update available"),
        "firmware": ("firmware", "update available"),
        "jobs": ("jobs", "node-[01-03]"),
        "job": (f"jobs/{failed}", "Retry failed"),
        "schedules": ("schedules", "nightly"),
        "schedule": ("schedules/nightly", "Run now"),
        "schedule-form": ("start/schedule_add?-edit=nightly", "Preview"),
        "config": ("config/app", "workers"),
        "templates": ("templates", "motd"),
        "template": ("templates/motd", "template_apply"),
        "template-form": ("start/template_set?-edit=motd", "Add a file"),
        "rollout": (f"jobs/{rollout}", "of 3 ended"),
        "history": ("history", "device_power"),
        "access": ("access", "Revoke"),
        "node": ("nodes/n11", "The last hour"),
        "files": (f"files?path={bucket}", "Buckets"),
        "plugins": ("plugins", "Version"),
        "nodes": ("nodes", "no outage"),
        "feeds": ("feeds", "410"),
        "catalogue": ("start", "user_create"),
        "form": ("start/device_power?devices=node-04&to=on", "Preview"),
    }.items():
        visit(page, path)
        expect(page.locator("main")).to_contain_text(text)
        if name in ("overview", "database", "jobs", "template", "node", "nodes"):
            expect(page.locator(".chart a, .band rect").first).to_be_visible()
        menu = page.locator(".opens").last
        assert not (found := findings(page, f"demo-{name}", node_modules, menu)), found
        assert not unreached_by_tab(page), name
        print(f"{name}: no findings")


@pytest.mark.long
def test_retry_failed_plans_the_failed_machine_again(page):
    visit(page, "jobs?outcome=failed")
    row(page, "firmware_update").get_by_role("link").first.click()
    expect(page.locator("h1")).to_contain_text("Update firmware web-03")
    job = shown_job(page, "failed")
    button(page, "Retry failed").click()
    expect(field(page, "devices")).to_have_value(f"failed:{job}")
    button(page, "Preview").click()
    expect(page.locator("main")).to_contain_text("web-03")


@pytest.mark.long
def test_the_console_and_its_links_work_behind_nginx(profile, demo, addresses, tmp_path):
    with manuals_proxy(tmp_path, addresses) as public, Receiver() as chat:
        refused = profile.context.new_page().goto(f"{public}/console/")
        assert refused.status == 403 and "console.public_url" in refused.text()
        run(demo, "general_settings", changes={"console": {"public_url": public}})
        run(demo, "feed_set", name="chat", to=chat.url, what={"names": ["device_power"]})
        page = open_console(profile, demo, f"{public}/")
        requested = set()
        page.on("request", lambda request: requested.add(urlsplit(request.url).path))
        section(page, "Devices").click()
        button(page, "node-01").click()
        expect(page.locator("h1")).to_have_text("node-01 off")
        button(page, "Power on").click()
        button(page, "Preview").click()
        button(page, "Start").click()
        job = shown_job(page, "ok")
        link = chat.about(job)["data"]["url"]
        assert link == f"{public}/console/jobs/{job}"
        page.goto(link)
        expect(page.locator("h1")).to_contain_text("Switch power node-01")
        assert all(path.startswith("/tiebeam/console/") for path in requested), requested
        print(f"the message links to {link}, which shows: {page.locator('h1').inner_text()}")
        page.close()
