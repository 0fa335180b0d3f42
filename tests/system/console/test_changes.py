"""Diffs, and the page of a job with its cause, stages and turns."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from lab.approvals import in_hours, new_value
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
from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.templates import HELD_TIMEOUT_S, Template, holding, shell

TEXT = "".join(f"limit{line} 20m;\n" for line in range(1, 33))


@pytest.fixture(scope="module")
def cluster(template_cluster):
    return template_cluster(3)


@pytest.fixture(scope="module")
def page(browser, cluster):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile.open(cluster.nodes[0])


def show_change(page, cluster, old, new, path="app/compared", **options):
    cluster.client.config_set(path, old)
    job = wait_for_record(cluster, cluster.client.config_set(path, new, **options).job_id)
    visit(page, f"jobs/{job}")
    return shown_job(page, "ok")


def test_one_changed_line_has_three_around_it_below_the_real_path(page, cluster):
    template = Template(cluster, "limits")
    template.install(TEXT)
    visit(page, "start/template_set?-edit=limits")
    fill(page, text=TEXT.replace("16 20m", "16 2m"))
    button(page, "Preview").click()
    changes = page.locator(".change")
    expect(changes.first.get_by_role("link")).to_have_text(f"{template.base}.conf")
    lines = [*TEXT.splitlines()[12:16], "limit16 2m;", *TEXT.splitlines()[16:19]]
    for change in (changes.first, changes.filter(has_text=re.compile("Rendered on .*n13"))):
        expect(change.locator(".line:visible code")).to_have_text(lines)
        expect(change.locator("mark")).to_have_text(["20m", "2m"])
        expect(change.locator("ins .number")).to_have_text("16")
    button(page, "Start").click()
    shown_job(page, "ok")
    expect(page.locator("h1 .subject")).to_have_text("limits")
    expect(changes.locator("summary")).to_have_text(["12 unchanged lines", "13 unchanged lines"])
    changes.locator("summary").first.press("Enter")
    expect(changes.get_by_text("limit1 20m;")).to_be_visible()


def test_nodes_with_equal_rendered_diffs_share_one(page, cluster):
    template = Template(cluster, "roles")
    template.install("old\n")
    planned = template.set("{{ 'first' if node.name == 'n11' else 'other' }}\n", dry_run=True)
    visit(page, f"jobs/{planned.job_id}")
    rendered = page.locator(".change", has_text="Rendered on")
    expect(rendered.locator("ins code")).to_have_text(["first", "other"])
    expect(rendered.locator("h3")).to_contain_text(["n11", "n12, n13"])


@pytest.mark.long
def test_no_page_shows_the_escaped_path_of_a_file(page, cluster):
    template = Template(cluster, "escaped")
    first = template.install("one\n")
    second = template.install("two\n", confirm_within_s=600)
    rollout = wait_for_record(cluster, template.row()["last"]["job"])
    key = f"{template.base}.conf".replace("/", "~1")
    found = {}
    for path in (
        *("", "jobs", "history", "history?about=template:escaped", "templates/escaped"),
        *(f"jobs/{job}" for job in (first.job_id, second.job_id, rollout)),
        f"config/templates/escaped?from={first.revision}",
        f"config/templates/escaped/files/{key}",
    ):
        visit(page, path)
        expect(page.locator(".card", has_text="escaped").first).to_be_visible()
        expect(page.get_by_role("timer")).to_be_visible()
        found[path] = re.findall(r"\S*?~1", page.title() + page.locator("main").text_content())[:1]
    cluster.output("config_confirm", job_id=second.job_id)
    assert not any(found.values()), str(found)
    visit(page, "jobs?name=template_set")
    expect(page.locator("td .told:visible", has_text="escaped")).to_have_text(["escaped"] * 2)


def test_a_list_is_compared_by_item_and_a_short_value_in_one_line(page, cluster):
    hosts = [f"web-{number}" for number in range(30)]
    new = {"hosts": [*hosts[1:20], "new", *hosts[20:]], "port": 8443}
    show_change(page, cluster, {"hosts": hosts, "port": 8080}, new)
    expect(page.locator(".lines :is(del, ins)")).to_have_text(['-"web-0"', '20+"new"'])
    expect(page.locator(".lines summary")).to_have_text(["13 unchanged items", "7 unchanged items"])
    expect(page.locator(".change").last).to_have_text("app/compared/port 8080 → 8443")


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new", "shown"),
    [
        ("a\nb\n", "a\nb", "final newline is removed"),
        ("a\nb\n", "a\r\nb\n", "+a␍"),
        ([2**63 - 1] * 5, [2**63 - 1] * 4 + [2**63 - 2], f"+{2**63 - 2}"),
        ("a\nb\n" * 2500, "b\nc\n" * 2500, "5000+c"),
    ],
    ids=["final newline", "carriage return", "64 bits", "5000 lines"],
)
def test_a_change_that_is_hard_to_see_is_shown(page, cluster, old, new, shown):
    show_change(page, cluster, old, new)
    expect(page.locator(".change")).to_contain_text(shown)


def test_markup_stays_text_in_diffs_and_sentences(page, cluster):
    path = f"app/{MARKUP}"
    show_change(page, cluster, "a\nb\n", f"a\n{MARKUP}\u202e\n", path, reason=MARKUP)
    expect(page.locator("ins code")).to_have_text(f"{MARKUP}<U+202E>")
    expect(page.locator(".cause")).to_contain_text(MARKUP)
    button(page.locator(".change"), path).click()
    expect(page.locator(".breadcrumb")).to_contain_text(MARKUP)
    button(page, "What happened?").click()
    expect(page.locator(".notice.busy")).to_contain_text(MARKUP)
    expect(page.locator("main img")).to_have_count(0)


@pytest.mark.long
def test_values_that_look_like_nodes_or_times_are_shown_as_they_are(page, cluster):
    path, old, new = "app/node 11", "drain node 12", "2026-11-22T03:00:00Z"
    job = show_change(page, cluster, old, new, path)
    expect(page.locator(".change")).to_have_text(f'{path} "{old}" → "{new}"')
    for link in (path, "What happened?"):
        button(page, link).click()
        expect(row(page, job).locator(".told")).to_contain_text(f"{old} → {new}")


@contextlib.contextmanager
def held_rollout(cluster, name):
    """Yields the ids of a change and of its rollout, which stops at its second node."""
    template, gate = Template(cluster, name), cluster.folder / f"{name}-gate"
    script = f"""[ -e {gate} ] || exit 0; mkdir {gate}-first 2>/dev/null && exit
        echo reloading; while [ -e {gate} ]; do sleep 0.1; done"""
    template.change(8080)
    template.install(reload=shell(script), timeout_s=HELD_TIMEOUT_S)
    with holding(gate):
        change = template.change(8443, reason="move to TLS")
        wait_for("the second node", lambda: template.texts().count("8443") == 2)
        jobs = cluster.client.history(name="template_apply", where={"name": name})
        [rollout] = [one["job"] for one in jobs if not one.get("outcome")]
        yield wait_for_record(cluster, change.job_id), rollout
    template.wait(change).check()


def test_a_running_rollout_shows_its_cause_stages_and_turns(page, cluster):
    turns, stages = page.locator(".turns li"), page.locator(".stages")
    with held_rollout(cluster, "port") as (change, rollout):
        visit(page, f"jobs/{rollout}")
        expect(page.locator("h1")).to_contain_text("Roll out port running")
        expect(page.locator(".breadcrumb")).to_contain_text(f"Jobs / {rollout}")
        for fact in ("admin", "app/port", "8080 to 8443", "move to TLS"):
            expect(page.locator(".cause")).to_contain_text(fact)
        expect(button(page.locator(".cause"), change)).to_be_visible()
        expect(stages.locator("[aria-current] strong")).to_have_text("executed")
        expect(stages.locator(".ahead strong")).to_have_text(["finished"])
        expect(turns.locator(".badge")).to_have_text(
            [re.compile("ok|changed"), "running", "waiting"]
        )
        expect(turns.nth(1).get_by_text("reloading")).to_be_visible()
        expect(page.get_by_role("progressbar")).to_be_visible()
        expect(card(page, "Nodes").locator("h2")).to_contain_text("1 of 3")
        expect(page.locator("main")).not_to_contain_text(re.compile(r"It waits|by\s+root|node 1\d"))
        expect(page.locator("details.card:not([open]) > summary")).to_have_text(
            ["Parameters", "Evidence"]
        )
        order = turns.locator("strong").all_inner_texts()
    shown_job(page, "ok")
    expect(turns.locator(".badge")).to_have_text(3 * ["changed"])
    expect(turns.locator("strong")).to_have_text(order)
    expect(stages.locator(".good")).to_have_count(4)
    starts = [one.locator("rect").last.bounding_box()["x"] for one in turns.all()]
    assert starts == sorted(starts) and starts[0] < starts[2]


@pytest.mark.long
def test_a_waiting_job_names_the_job_or_the_time(page, cluster):
    with held_rollout(cluster, "locked") as (_, rollout):
        visit(page, f"jobs/{cluster.start('template_apply', name='locked')}")
        expect(page.locator(".stages [aria-current] strong")).to_have_text("submitted")
        expect(button(page.get_by_text("It waits for"), rollout)).to_be_visible()
    shown_job(page, "ok")
    expect(page.get_by_text("It waits for")).to_have_count(0)
    visit(page, f"jobs/{cluster.client.start('config_set', new_value(), not_before=in_hours(5))}")
    expect(page.get_by_text("It waits for its time").locator("time")).to_be_visible()
    expect(page.locator(".stages .ahead")).to_have_count(4)


@pytest.mark.long
def test_the_result_of_a_read_keeps_its_empty_members(page, cluster):
    cluster.client.config_set("app/empty", {"hosts": []})
    visit(page, f"jobs/{cluster.start('config_get', path='app/empty')}")
    expect(card(page, "Result")).to_contain_text("hosts []")


@pytest.mark.long
def test_axe_finds_nothing_in_diffs_and_a_running_rollout(page, cluster, node_modules):
    template = Template(cluster, "checked")
    template.install(TEXT)
    planned = template.set(TEXT.replace("16 20m", f"16 {MARKUP}{'m' * 99}"), dry_run=True)
    with held_rollout(cluster, "running") as (_, rollout):
        for name, job, text in (("diff", planned.job_id, MARKUP), ("turns", rollout, "reloading")):
            visit(page, f"jobs/{job}")
            expect(page.locator("ins, .output").filter(has_text=text).last).to_be_visible()
            assert not (found := findings(page, name, node_modules)), found
            assert not unreached_by_tab(page)
