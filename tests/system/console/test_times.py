"""Prints how long the console takes to show much. Only what is shown is asserted.

    tests/system/run console/test_times.py -m bench -n 0 -s

The page keeps the time itself, because the driver's own polling would cost more than some steps.
"""

import collections
import statistics

import pytest

from lab.browser import COMMANDS, printed, visit
from lab.cluster import PORT, QUICK_ELECTIONS
from lab.site import open_site

pytestmark = pytest.mark.bench
ROUNDS = 7
STOPWATCH = """
const $ = (selector) => document.querySelector(selector);
const frame = () => new Promise(requestAnimationFrame);
const drawn = async (holds) => {
  do await frame(); while (!holds());
  await new Promise((next) => scheduler.postTask(next, { priority: "user-blocking" }));
  return performance.now();
};
const { navigate } = await import(new URL("address.js", $("script").src));
performance.clearResourceTimings();
const arrived = () => performance.getEntriesByType("resource")
  .sort((a, b) => b.decodedBodySize - a.decodedBodySize)[0].responseEnd;
const began = performance.now();
"""
OUTPUT = """
navigate(`/console/${given}`);
const first = await drawn(() => $(".output pre"));
const all = await drawn(() => $(".output").lastChild.textContent.endsWith("end"));
$(".output").dispatchEvent(new KeyboardEvent("keydown", { key: "End" }));
const end = await drawn(() => $(".output").scrollTop > 1e6);
return { "first lines": first - began, "all 18 MB": all - began, "End key": end - all };
"""
TABLE = """
navigate(`/console/devices?sort=device&checks=${given}`);
const shown = await drawn(() => $("tbody")?.rows.length === 1000);
$("th a").click();
const sorted = await drawn(() => $("td").textContent === "d1000");
return { "the probe": arrived() - began, "1,000 rows": shown - arrived(), sorting: sorted - shown };
"""
OVERVIEW = """
navigate("/console/");
const hasAll = () => ["Devices", "Feeds"].every((one) => $(".tiles")?.textContent.includes(one));
return { "the overview": (await drawn(hasAll)) - began };
"""
CHANGE = """
const row = $("tbody").rows[0];
const before = row.textContent;
[...document.querySelectorAll("button")].find((one) => one.textContent === "Probe again").click();
return { "100 changed rows": (await drawn(() => row.textContent !== before)) - arrived() };
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, sources):
    settings = COMMANDS | QUICK_ELECTIONS | {"exec.output_bytes_max": 64 << 20}
    with open_site(tmp_path_factory.mktemp("s"), 3, 0.5, settings, sources) as site:
        yield site


@pytest.fixture
def measure():
    times = collections.defaultdict(list)

    def measure(page, script, given=None):
        for what, ms in page.evaluate(f"async (given) => {{{STOPWATCH}{script}}}", given).items():
            times[what].append(ms / 1000)

    yield measure
    for what, each in times.items():
        spread = f"{min(each):.2f} to {max(each):.2f}"
        print(f"\n{what}: median {statistics.median(each):.2f} s, {spread}", end="")


def load_anew(page):
    visit(page, "start")
    page.get_by_text("config_set", exact=True).wait_for()


def test_300000_lines(profile, cluster, measure, tmp_path):
    text = "".join(f"{number:06} {'checked ' * 6}well\n" for number in range(300_000)) + "end"
    path, page = printed(cluster, tmp_path, text.encode()), profile.open(cluster.master())
    for _ in range(ROUNDS):
        load_anew(page)
        measure(page, OUTPUT, path)
        assert page.evaluate("document.querySelector('.output').textContent.length") == len(text)


def test_1000_devices_with_ten_columns(profile, cluster, site, measure):
    plain = {"address": site.farm.host}
    cluster.output("device_define", {"what": "profile", "name": "default", "as": plain})
    cluster.output("device_set", devices="d[0001-1000]")
    page = profile.open(cluster.master())
    texts = "[...document.querySelector('tbody').rows].map((row) => row.textContent)"
    for _ in range(ROUNDS):
        load_anew(page)
        measure(page, TABLE, ",".join(f"port:{port}" for port in (*range(1, 8), PORT)))
        assert page.locator("th").count() == 10 and "sort=-device" in page.url
        before = page.evaluate(texts)
        cluster.output("device_set", devices="d[0901-1000]", address=cluster.master().host)
        measure(page, CHANGE)
        assert len(set(page.evaluate(texts)) - set(before)) == 100
        cluster.output("device_set", devices="d[0901-1000]", address=site.farm.host)


def test_the_overview_of_1000_devices(profile, cluster, site, measure):
    plain = {"address": site.farm.host, "checks": ["port:1"]}
    cluster.output("device_define", {"what": "profile", "name": "default", "as": plain})
    cluster.output("device_set", devices="d[0001-1000]")
    cluster.output("general_settings", changes={"devices": {"probe_every_s": 60}})
    cluster.output("device_status", checks="state")
    page = profile.open(cluster.master())
    for _ in range(ROUNDS):
        load_anew(page)
        measure(page, OVERVIEW)
        assert "1000" in page.locator(".tile", has_text="Devices").inner_text()
