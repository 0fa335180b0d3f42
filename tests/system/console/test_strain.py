"""Long and hostile outputs, many devices and tabs, and members that die."""

import contextlib

import pytest
from playwright.sync_api import expect

from lab.browser import (
    COMMANDS,
    Profile,
    button,
    log_in,
    printed,
    row,
    shown_job,
    start_script,
    visit,
)
from lab.cluster import wait_for

ENDS_WITH = "(end) => document.querySelector('.output pre:last-child')?.textContent.endsWith(end)"


def wait_for_end(page, end):
    wait_for(f"the output ends with {end!r}", lambda: page.evaluate(ENDS_WITH, end))


def lines_until(page, end):
    wait_for_end(page, end)
    return page.locator(".output").text_content().splitlines()


@pytest.mark.long
def test_300000_lines_are_all_in_the_page(profile, cluster, tmp_path):
    lines = [f"{number:06} {'checked ' * 6}well" for number in range(300_000)]
    path = printed(cluster, tmp_path, "\n".join(lines).encode())
    page = profile.open(cluster.master())
    visit(page, path)
    page.wait_for_selector(".output pre")
    wait_for_end(page, lines[-1])
    page.locator(".output").press("End")
    page.evaluate("new Promise((drawn) => requestAnimationFrame(() => setTimeout(drawn)))")
    expect(page.locator(".output pre").last).to_be_in_viewport()
    is_whole = lines_until(page, lines[-1]) == lines
    assert is_whole


@pytest.mark.long
def test_the_search_of_the_browser_finds_the_last_of_300000_lines(profile, cluster, tmp_path):
    path = printed(cluster, tmp_path, (b"checked " * 7 + b"all\n") * 300_000 + b"needle")
    page = profile.open(cluster.master(), path)
    wait_for_end(page, "needle")
    assert page.evaluate("getSelection().empty(), find('needle')")


@pytest.mark.long
def test_40_megabytes_are_shown_by_both_ends(profile, cluster, tmp_path):
    path = printed(cluster, tmp_path, b"first\n" + (b"x" * 99 + b"\n") * 400_000 + b"last")
    page = profile.open(cluster.master(), path)
    lines = lines_until(page, "last")
    assert lines[0] == "first" and 300_000 < len(lines) < 350_000
    expect(page.locator(".output .notice")).to_contain_text("left out")


def test_an_output_beyond_what_its_node_keeps_says_so(profile, make_cluster, sources, tmp_path):
    settings = COMMANDS | {"exec.output_bytes_max": 1 << 20}
    cluster = make_cluster(settings=settings, environment=sources)
    page = profile.open(cluster.master(), printed(cluster, tmp_path, (b"x" * 99 + b"\n") * 20_000))
    expect(page.locator("main .notice")).to_contain_text("output_bytes_max")


def test_hostile_output_is_text_and_is_saved_as_it_was(profile, cluster, follower, tmp_path):
    markup = "<script>window.taken = 1</script><img src=x onerror='window.taken = 1'>"
    shown = {
        markup.encode(): markup,
        b"\x1b[31mred\x1b]0;title\x07": "red",
        b"\x1b[0m10 %\r\x1b[K100 %\r": "100 %",
        "photo\u202egpj.exe".encode(): "photo<U+202E>gpj.exe",
        # Pieces end in the middle of these characters.
        "€".encode() * 350_000: "€" * 350_000,
        b"\xff\x00 end": "\ufffd␀ end",
    }
    content = b"\n".join(shown)
    page = profile.open(follower, printed(cluster, tmp_path, content))
    assert lines_until(page, "end") == list(shown.values())
    assert not page.evaluate("window.taken") and not page.locator(".output pre :not(span)").count()
    expect(page.locator(".output .red").first).to_have_text("red")
    with page.expect_download() as download:
        button(page, "Save").click()
    assert download.value.path().read_bytes() == content


@pytest.mark.long
@pytest.mark.parametrize(("count", "protocol"), [(12, "h2"), (6, "http/1.1")])
def test_many_tabs_share_one_waiting_call(launch, cluster, follower, count, protocol):
    browser = launch() if protocol == "h2" else launch("--disable-http2")
    with contextlib.closing(browser), contextlib.closing(Profile(browser)) as profile:
        listeners, place = set(), f"app/tabs{count}"

        def note(request):
            if '"events"' in (request.post_data or ""):
                listeners.add(request.frame.page)

        profile.context.on("request", note)
        users = ["admin"] + [None] * (count - 1)
        tabs = [profile.open(follower, f"config/{place}", user) for user in users]
        expect(tabs[-1].get_by_text("Nothing is set here.")).to_be_visible()
        assert tabs[-1].evaluate("performance.getEntries()[0].nextHopProtocol") == protocol
        assert len(listeners) == 1
        tabs.pop(0).close()
        cluster.output("config_set", path=place, value="news")
        for tab in tabs:
            expect(row(tab, "Edit")).to_contain_text("news")
        assert len(listeners) == 2


@pytest.mark.long
def test_no_line_is_lost_or_doubled_when_master_and_member_die(
    profile, cluster, follower, tmp_path
):
    master = cluster.master()
    [third] = set(cluster.nodes) - {master, follower}
    script = f"""n=0; until [ -e {tmp_path}/enough ]; do
        seq $n $((n + 49)); n=$((n + 50)); sleep 0.1; done; echo end of $n"""
    job = start_script(cluster.client, third, script)
    page = profile.open(follower, f"jobs/{job}")
    output = page.locator(".output")

    def wait_for_more():
        expect(output).to_contain_text(str(output.text_content().count("\n") + 500))

    wait_for_more()
    master.kill9()
    cluster.master()
    wait_for_more()
    master.start()
    follower.kill9()
    expect(page.locator(".stale .output")).to_contain_text("500")
    expect(page.locator(".notice.doubtful")).to_contain_text("s old")
    moved = profile.context.new_page()
    moved.goto(button(page.locator(".notice"), third.name).get_attribute("href"))
    cluster.master()
    log_in(moved)
    assert shown_job(moved, "running") == job
    (tmp_path / "enough").touch()
    follower.start()
    for tab in (page, moved):
        shown_job(tab, "ok")
        expect(tab.locator(".output")).to_contain_text("end of")
        *numbers, last = lines_until(tab, "\n")
        assert numbers == [str(number) for number in range(int(last.split()[-1]))]
    expect(page.locator(".stale")).to_have_count(0)
