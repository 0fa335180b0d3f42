"""An image's address works while its attempt is open, and the member knows what went out."""

import httpx
import pytest

from lab.cluster import wait_for
from lab.flash import Flash

# An unused address is closed after ten looks. With these looks it outlasts the test.
SLOW = {"look_s": 20}


@pytest.fixture(scope="module")
def web():
    with httpx.Client(trust_env=False, timeout=30, headers={"Connection": "close"}) as client:
        yield client


@pytest.fixture(scope="module")
def offer(site):
    """An open address, and the file behind it."""
    flash = Flash(site, device=SLOW)
    flash.start_until("fetch")
    return address(flash), (site.depot / f"{flash.image}.bin").read_bytes()


def address(flash):
    return flash.bmc.posts[0]["ImageURI"]


def test_the_address_is_short_and_has_the_members_ip_and_the_files_name(site, offer, web):
    url, file = offer
    assert url.startswith(f"http://{site.cluster.nodes[0].host}:")
    assert (site.depot / url.rpartition("/")[2]).read_bytes() == file
    assert len(url) <= 128
    assert web.head(url).headers["content-length"] == str(len(file))
    assert web.put(url).status_code == 405


@pytest.mark.parametrize(
    ("asked", "first", "last"),
    [("0-9", 0, 9), ("1990-", 1990, 1999), ("-5", 1995, 1999), ("1900-9999", 1900, 1999)],
)
def test_a_range_gives_those_bytes(offer, web, asked, first, last):
    url, file = offer
    answer = web.get(url, headers={"Range": f"bytes={asked}"})
    assert (answer.status_code, answer.content) == (206, file[first : last + 1])
    assert answer.headers["content-range"] == f"bytes {first}-{last}/2000"


def test_a_range_behind_the_end_is_refused(offer, web):
    assert web.get(offer[0], headers={"Range": "bytes=2000-"}).status_code == 416


def test_an_address_with_another_job_attempt_or_code_gives_nothing(offer, web):
    parts = offer[0].split("/")
    for at in range(3, len(parts) - 1):
        for wrong in (parts[at][:-1], parts[at][:-1] + ("3" if parts[at][-1] == "2" else "2")):
            assert web.get("/".join([*parts[:at], wrong, *parts[at + 1 :]])).is_client_error


def test_the_address_ends_with_its_job(site, web):
    flash = Flash(site)
    flash.start().ends("updated", writes=1)
    assert web.get(address(flash)).is_client_error


def test_a_late_request_fetches_nothing(site):
    flash = Flash(site, task="none")
    late = flash.start_until("fetch")
    write = flash.bmc.gate("write")
    flash.bmc.gate("fetch").open()
    flash.wait_at(write)
    late.open()
    wait_for("every fetch", lambda: len(flash.bmc.fetches) == len(flash.bmc.posts))
    assert flash.bmc.fetches.count(200) == 1
    write.open()
    flash.ends("updated", writes=1)


def test_a_bmc_that_never_fetches_has_failed_after_three_attempts(site):
    flash = Flash(site, task="none")
    flash.start_until("fetch")
    flash.ends("failed", writes=0)
    assert len({post["ImageURI"] for post in flash.bmc.posts}) == 3


def test_a_bmc_that_completes_with_a_part_of_the_file_is_not_asked_again(site):
    # The version shows only after a restart, so nothing but the task tells of the write.
    flash = Flash(site, "BIOS", only_first=1000)
    flash.start().ends("updated", writes=1)
    assert (len(flash.bmc.posts), flash.bmc.fetches) == (1, [206])


def lost_request(site):
    """A job whose request the BMC drops without an answer, once the gate is open."""
    flash = Flash(site)
    flash.bmc.refusals = [None]
    return flash, flash.start_until("send")


def test_head_counts_as_nothing(site, web):
    flash, send = lost_request(site)
    assert web.head(address(flash)).status_code == 200
    send.open()
    flash.ends("updated", writes=1)


def test_a_file_that_went_out_in_ranges_around_restarts_is_not_sent_again(site, web):
    flash, send = lost_request(site)
    node = site.cluster.nodes[0]
    for part in ("1000-", "0-999"):
        assert web.get(address(flash), headers={"Range": f"bytes={part}"}).status_code == 206
        node.kill9()
        node.start()
    send.open()
    assert not site.cluster.result(flash.job).ok
    assert len(flash.bmc.posts) == 1
