"""Opening pages leaves few records, and shows a plain user nothing of others."""

import pytest
from playwright.sync_api import expect

from lab.approvals import in_hours, plan
from lab.browser import (
    visit,
)
from lab.cluster import PORT, wait_for
from lab.records import wait_for_access_records
from lab.templates import Template

pytestmark = pytest.mark.long
PATHS = [
    *("", "nodes", "jobs/{rollout}", "jobs/{waiting}", "approvals"),
    *("nodes/n11", "databases", "devices", "devices/spare", "firmware", "config/app", "files"),
    *("templates", "templates/motd", "schedules", "schedules/nightly", "jobs", "jobs/{plan}"),
    *("history", "access", "feeds", "plugins", "start", "start/template_set?-edit=motd"),
]
# Charts are asked for 300 ms after their page.
QUIET = """{
    const send = fetch;
    let [open, last] = [0, Infinity];
    window.fetch = (to, how) => {
        if (how.body.includes('"events"')) return send(to, how);
        open++;
        return send(to, how).finally(() => ([open, last] = [open - 1, performance.now()]));
    };
    setInterval(() => (window.wasQuiet ||= !open && performance.now() > last + 400), 20);
}"""


@pytest.fixture(scope="module")
def cluster(template_cluster):
    return template_cluster(1)


@pytest.fixture(scope="module")
def jobs(cluster):
    """All that only privileged users may see has the word `salaries`."""
    template = Template(cluster, "motd")
    template.install("salaries {{ app.motd }}")
    template.wait(template.change("salaries", reason="salaries")).check()
    params = {"path": "app/salaries", "value": 1}
    cluster.output(
        "schedule_add", name="nightly", cron="0 0 29 2 *", job="config_set", params=params
    )
    profile = {"address": cluster.nodes[0].host, "checks": [f"port:{PORT}"]}
    cluster.output("device_define", {"what": "profile", "name": "default", "as": profile})
    cluster.output("device_set", devices="spare", groups=["salaries"])
    return {
        "rollout": template.row()["last"]["job"],
        "plan": plan(cluster.client, "config_set", params),
        "waiting": cluster.client.start("config_set", params, not_before=in_hours(5)),
    }


@pytest.mark.parametrize("group", ["exausers", "monitor", "auditor", "exaadm"])
def test_pages_record_only_the_login_and_audited_reads(profile, cluster, jobs, group):
    user = f"of_{group}"
    cluster.user(user, group)
    profile.context.add_init_script(QUIET)
    page = profile.open(cluster.nodes[0], "feeds", user)
    for path in PATHS:
        visit(page, path.format(**jobs))
        wait_for("the page's calls", lambda: page.evaluate("window.wasQuiet"))
        if group == "exausers":
            assert "salaries" not in page.content(), path
            expect(page.locator(".chart a, .band, #pages .badge")).to_have_count(0)
    wait_for_access_records(cluster, f"after_{user}")
    records = cluster.client.history(user=user)
    found = {(one.get("audit") or one["name"], one.get("object")) for one in records}
    assert ("login", "basic") in found
    allowed = {("login", "basic"), ("firmware_status", None)}
    assert found <= allowed | {("auditor_read", job) for job in jobs.values() if group == "auditor"}
