"""Compares with an older build how soon the overview and a job's page are usable.

    TIEBEAM_OLDER=OLD/tiebeamd tests/system/run console/test_older_times.py -m bench -n 0 -s

TIEBEAM_CONSOLE_JOBS, TIEBEAM_CONSOLE_DEVICES and TIEBEAM_CONSOLE_ROUNDS set the size.
Each build has its own node, and they take turns. A time runs from the request for the document to
the frame that has the page's values. Charts come later.
"""

import collections
import contextlib
import os
import statistics

import pytest

from lab.browser import Profile
from lab.cluster import Cluster, lacking, own_address, program
from lab.folders import disk_folder
from lab.nginx import allow_templates
from lab.templates import Template
from limits.load import make_changes, wait_idle

JOBS = int(os.environ.get("TIEBEAM_CONSOLE_JOBS", "100000"))
DEVICES = int(os.environ.get("TIEBEAM_CONSOLE_DEVICES", "1000"))
ROUNDS = int(os.environ.get("TIEBEAM_CONSOLE_ROUNDS", "15"))
pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800 + JOBS // 25)]
# What both builds show on a usable page.
TEXTS = {
    "overview": ["Recent changes", "Jobs, 24 h", "Devices"],
    "change": ["app/motd", "Undo", "Evidence"],
    "rollout": ["move to TLS", "n11", "Evidence"],
}
STOPWATCH = """window.usable = (async () => {
    const texts = TEXTS[location.hash.slice(1)] ?? [];
    const isShown = (text) => document.querySelector("main")?.textContent.includes(text);
    do await new Promise(requestAnimationFrame);
    while (!texts.every(isShown) && performance.now() < 90_000);
    await new Promise((next) => setTimeout(next));
    return texts.every(isShown) && performance.now();
})()""".replace("TEXTS", str(TEXTS))


def populate(cluster):
    """Returns the address of each page."""
    profile = {"address": own_address(), "checks": ["port:1"]}
    cluster.output("device_define", {"what": "profile", "name": "default", "as": profile})
    cluster.output("device_set", devices=f"d[1-{DEVICES}]")
    make_changes(cluster, range(JOBS))
    # The overview reuses these results, and no later probe disturbs a round.
    cluster.output("general_settings", changes={"devices": {"probe_every_s": 3000}})
    cluster.output("device_status", checks="state")
    template = Template(cluster, "motd")
    template.install()
    template.wait(change := template.change("two", reason="move to TLS")).check()
    rollout = template.row()["last"]["job"]
    return {"overview": "", "change": f"jobs/{change.job_id}", "rollout": f"jobs/{rollout}"}


@contextlib.contextmanager
def stopwatch(browser, tiebeamd):
    """Yields a function that opens a page, and returns its milliseconds."""
    with disk_folder() as folder:
        cluster = Cluster(folder)
        [node] = cluster.nodes
        node.program = tiebeamd
        allow_templates(node)
        with cluster, contextlib.closing(Profile(browser)) as profile:
            paths = populate(cluster)
            page = profile.open(node, "feeds")
            page.add_init_script(STOPWATCH)

            def measure(name):
                page.goto(f"{node.url}/console/{paths[name]}#{name}", wait_until="commit")
                assert (ms := page.evaluate("usable")), page.locator("main").inner_text()
                # This page of the same origin makes no calls while the other build is measured.
                page.goto(f"{node.url}/console/files/frame.css")
                wait_idle(node)
                return ms

            for name in TEXTS:
                measure(name)
            yield measure


def test_pages_are_usable_about_as_soon_as_with_an_older_build(browser):
    older = os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER")
    times = collections.defaultdict(list)
    with stopwatch(browser, older) as old, stopwatch(browser, program("tiebeamd")) as new:
        for number in range(ROUNDS):
            for name in TEXTS:
                for measure in (old, new) if number % 2 else (new, old):
                    times[name, measure].append(measure(name))
    print(f"\n{JOBS:,} jobs, {DEVICES:,} devices; medians of {ROUNDS} rounds")
    for name in TEXTS:
        sides = [times[name, old], times[name, new]]
        before, after = map(statistics.median, sides)
        spreads = " and ".join(f"{min(side):.0f} to {max(side):.0f}" for side in sides)
        print(f"{name}: {before:.0f} → {after:.0f} ms, {after / before:.2f} times ({spreads})")
