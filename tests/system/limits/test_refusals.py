"""Each limit is exceeded once: the refusal names it, and the node goes on in bounded memory.

    tests/system/run limits/test_refusals.py -m 'long or not long' -n 0 -s

prints a line for each: limit, refusal, seconds of the refused call, the daemon's peak memory.
"""

import json
import subprocess
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import NamedTuple

import pytest

from lab.cluster import PATIENCE, Node, own_address, program, wait_for
from lab.records import wait_for_record
from limits.bulk import VALUES_MAX, add_values, fill_up, value_count
from limits.load import BATCH, Rpc, add_pinned_devices, peak_mb, reset_peak

MIB = 1 << 20
PEAK_MB_MAX = 1000
FAR_AHEAD = "2099-01-01T00:00:00Z"
# Nearly all that one request can hold, in values that the configuration takes.
LARGE_BYTES = 900_000
LARGE = {f"k{at}": "x" * 60_000 for at in range(15)}
# Every user may run this job, and it takes any parameters.
LARGE_CHECK = {"job": "config_set", "params": LARGE}
# A node's id is short on the wire, and counts as in memory: a value of 32 bytes, and two digits.
MANY, ID_BYTES = 100_000, 34


class Refusal(NamedTuple):
    code: str
    field: str | None
    text: str
    seconds: float


def refusal_in(reply, seconds):
    """An error has the name of its code, a job that did not end well that of its outcome."""
    if error := reply.get("error"):
        return Refusal(error["data"]["name"], error["data"].get("field"), error["message"], seconds)
    result = reply["result"]
    if isinstance(result, dict) and result.get("result_name", "OK") != "OK":
        return Refusal(result["result_name"], None, result["result_desc"], seconds)
    return None


def attempt(call, *arguments, **options):
    began = time.monotonic()
    reply = call(*arguments, **options)
    return refusal_in(reply, time.monotonic() - began)


def until_refused(most, call):
    """Repeats `call(number)`. Returns how many were taken, and the refusal."""
    for taken in range(most):
        if refusal := attempt(call, taken):
            return taken, refusal
    pytest.fail(f"{most} calls, and none was refused")


def print_line(cluster, limit, text, seconds):
    peak = peak_mb(cluster.nodes[0])
    print(f"\n| {limit} | {text:.200} | {seconds:.2f} s | {peak:.0f} MB |", end="")
    assert cluster.output("cluster_info")["members"]
    assert peak < PEAK_MB_MAX


def check(cluster, limit, refusal, code, field, wording):
    assert refusal, f"{limit}: not refused"
    print_line(cluster, limit, f"{refusal.code}: {refusal.text}", refusal.seconds)
    assert (refusal.code, refusal.field) == (code, field), refusal
    assert wording in refusal.text


def assert_fills(taken, mib):
    """So many large calls are within the limit, and one or two more are not."""
    assert 0 <= mib * MIB - taken * LARGE_BYTES < 2 * LARGE_BYTES, taken


def new_user(cluster, name, group="exausers"):
    return Rpc(cluster, cluster.user(name, group))


def defer_large(rpc):
    return rpc.start("right_check", LARGE_CHECK, not_before=FAR_AHEAD)


@pytest.fixture(scope="module")
def depot(tmp_path_factory):
    return tmp_path_factory.mktemp("depot")


@pytest.fixture(scope="module")
def shared_cluster(make_module_cluster, depot):
    return make_module_cluster(settings={"images.folder": depot})


@pytest.fixture
def cluster(shared_cluster):
    """For tests that leave little behind."""
    reset_peak(shared_cluster.nodes[0])
    return shared_cluster


@pytest.fixture(scope="module")
def admin(shared_cluster):
    return Rpc(shared_cluster)


@pytest.mark.long
def test_the_deferred_jobs_of_a_user_are_limited_in_bytes_and_number(make_cluster):
    cluster = make_cluster()
    eve = new_user(cluster, "eve")
    first = defer_large(eve)["result"]
    taken, refusal = until_refused(50, lambda _: defer_large(eve))
    wording = "your waiting jobs may have 32 MiB"
    check(cluster, "deferred jobs of a user, bytes", refusal, "too_large", "params", wording)
    assert_fills(1 + taken, 32)
    assert eve.call("job_cancel", first)["result"] == "cancelled"
    assert attempt(defer_large, eve) is None

    usual = ("right_check", {"params": {"job": "config_set"}, "not_before": FAR_AHEAD})
    assert attempt(eve.call, "job_start", *usual) is None, "small jobs count by number only"
    bob = new_user(cluster, "bob")
    with bob.connect() as connection:
        for _ in range(1000 // BATCH):
            replies = bob.batch("job_start", [usual] * BATCH, connection)
            assert [reply for reply in replies if "error" in reply] == []
    refusal = attempt(bob.call, "job_start", *usual)
    limit, wording = "deferred jobs of a user, number", "1000 of your jobs"
    check(cluster, limit, refusal, "invalid_parameter", "not_before", wording)


@pytest.mark.long
def test_jobs_that_wait_for_a_lock_are_limited_in_bytes(make_cluster):
    cluster = make_cluster(3)
    admin, away = Rpc(cluster), cluster.nodes[2]
    # The job keeps its lock while it waits for the node, so systemctl is never called.
    assert away.stop() == 0
    stop = {"service": "example", "nodes": [away.id], "timeout_s": 3600}
    holder = cluster.start("service_stop", stop)
    wait_for("the lock is held", lambda: holder in str(cluster.output("lock_list")))

    large = stop | {"nodes": [away.id] * MANY}
    taken, refusal = until_refused(20, lambda _: admin.start("service_stop", large))
    wording = "your waiting jobs may have 32 MiB"
    check(cluster, "jobs that wait for a lock, bytes", refusal, "too_large", "params", wording)
    assert taken == 32 * MIB // (MANY * ID_BYTES)
    assert attempt(admin.start, "service_stop", stop) is None, "small jobs count by number only"
    assert attempt(admin.exec, "config_set", {"path": "app/not_locked", "value": LARGE}) is None


@pytest.mark.long
def test_the_waiting_jobs_of_all_users_leave_a_share_for_administrators(make_cluster):
    cluster = make_cluster()
    users = [new_user(cluster, f"user{at}") for at in range(4)]
    taken, refusal = until_refused(140, lambda at: defer_large(users[at % 4]))
    wording = "all waiting jobs may have 96 MiB"
    check(cluster, "waiting jobs of all users", refusal, "too_large", "params", wording)
    assert_fills(taken, 96)

    admins = [new_user(cluster, f"admin{at}", "exaadm") for at in range(2)]
    more, refusal = until_refused(50, lambda at: defer_large(admins[at % 2]))
    wording = "all waiting jobs may have 128 MiB"
    check(cluster, "waiting jobs with administrators", refusal, "too_large", "params", wording)
    assert_fills(taken + more, 128)


@pytest.mark.long
def test_the_reads_of_an_ordinary_user_cannot_fill_the_history(make_cluster):
    cluster = make_cluster()
    eve = new_user(cluster, "eve")
    taken, refusal = until_refused(90, lambda _: eve.exec("right_check", LARGE_CHECK))
    wording = "64 MiB of parameters into the history in this hour"
    check(cluster, "parameters of reads in an hour", refusal, "too_large", "params", wording)
    assert_fills(taken, 64)
    assert attempt(eve.exec, "right_check", LARGE_CHECK, volatile=True) is None
    assert attempt(eve.exec, "right_check", {"job": "config_set"}) is None
    assert attempt(new_user(cluster, "bob").exec, "right_check", LARGE_CHECK) is None


def check_batch(cluster, admin, limit, method, *params):
    """Sends a full batch of one call with a large answer, and returns the first answer."""
    reset_peak(cluster.nodes[0])
    began = time.monotonic()
    with admin.connect() as connection:
        # One response has the work of a hundred large calls, and other tests share the processors.
        connection.timeout = 5 * PATIENCE
        replies = admin.batch(method, [params] * BATCH, connection)
    seconds = time.monotonic() - began
    refusals = [refusal for reply in replies if (refusal := refusal_in(reply, seconds))]
    if not refusals:
        print_line(cluster, limit, "not refused", seconds)
    wording = "your open calls and their answers have 64 MiB"
    check(cluster, limit, next(iter(refusals), None), "too_busy", None, wording)
    assert {refusal.code for refusal in refusals} == {"too_busy"}
    assert attempt(admin.call, method, *params) is None
    return next(reply["result"] for reply in replies if "result" in reply)


def test_a_batch_gets_large_records_only_up_to_the_limit(make_cluster):
    cluster = make_cluster()
    job = cluster.exec("config_set", path="app/large", value=LARGE).check().job_id
    # The next test asks before the job is archived.
    wait_for_record(cluster, job)
    record = check_batch(cluster, Rpc(cluster), "batch of job_info", "job_info", job)
    assert record["parameters"]["value"] == LARGE


@pytest.mark.long
def test_a_batch_gets_the_record_of_a_job_that_just_ended_only_up_to_the_limit(make_cluster):
    cluster = make_cluster()
    admin = Rpc(cluster)
    # The batch races with the archiving of the job, so one round would prove little.
    for _ in range(8):
        job = cluster.exec("config_set", path="app/large", value=LARGE).check().job_id
        check_batch(cluster, admin, "batch of job_info, job just ended", "job_info", job)
        cluster.output("config_delete", path="app/large")


@pytest.mark.long
def test_a_batch_gets_large_outputs_of_jobs_only_up_to_the_limit(make_cluster):
    cluster = make_cluster()
    add_pinned_devices(cluster, 1600)
    read = {"params": {"path": "devices"}, "volatile": True}
    result = check_batch(
        cluster, Rpc(cluster), "batch of config_get", "job_exec", "config_get", read
    )
    assert len(result["result_output"]) == 1600


@pytest.mark.long
def test_calls_that_wait_with_large_parameters_are_limited(make_cluster):
    cluster = make_cluster()
    eve = new_user(cluster, "eve", "exaadm")
    revision = cluster.exec("config_set", path="app/go", value=False).revision + 1
    wait = {"revision": revision, "nodes": [11] * MANY, "timeout_s": PATIENCE}
    with ThreadPoolExecutor(25) as pool:
        calls = [pool.submit(attempt, eve.exec, "config_wait", wait) for _ in range(25)]
        try:
            refusal = next(as_completed(calls, PATIENCE)).result()
            wording = "your open calls and their answers have 64 MiB"
            check(cluster, "parameters of open calls", refusal, "too_busy", None, wording)
        finally:
            cluster.output("config_set", path="app/go", value=True)
    ends = [call.result() for call in calls]
    assert ends.count(None) >= 20, "calls that were begun end well"
    assert {refusal.code for refusal in ends if refusal} == {"too_busy"}
    assert attempt(eve.exec, "cluster_info", {}) is None


@pytest.mark.long
def test_all_permits_together_are_limited_in_bytes(make_cluster):
    cluster = make_cluster()
    admin, name = Rpc(cluster), "d" * 63
    cluster.output("device_set", devices=name, address=own_address())
    permit = {"to": "group:exausers", "may": ["device_status"], "devices": [name] * 14_000}
    taken, refusal = until_refused(12, lambda _: admin.exec("permit_issue", permit))
    check(cluster, "all permits", refusal, "DECLINED", None, f"may list {8 * MIB} bytes")
    assert taken == 6
    cluster.output("permit_issue", permit | {"devices": name})


def test_a_path_inside_a_value_is_limited(cluster, admin):
    def below_a_path_of(size):
        return {"path": "app/long", "value": {"k" * (size - len("app/long/")): 1}}

    assert attempt(admin.exec, "config_set", below_a_path_of(4096)) is None
    assert attempt(admin.exec, "config_set", below_a_path_of(4097))
    # The diff would repeat the long key for each value below it.
    value = {"k" * 60_000: {f"v{at}": at for at in range(20_000)}}
    for job, wording in [("config_set", "more than 4096 bytes"), ("config_merge", "at most 1024")]:
        refusal = attempt(admin.exec, job, {"path": "app/long", "value": value})
        check(cluster, f"path in a value, {job}", refusal, "FAILED", None, wording)


def test_about_is_limited(cluster, admin):
    refusal = attempt(admin.exec, "what_happened", {"about": "app/" + "x" * LARGE_BYTES})
    check(cluster, "`about`", refusal, "invalid_parameter", "about", "1024 bytes at most")


@pytest.mark.parametrize("method", ["subscribe", "events"])
def test_a_job_id_in_a_filter_of_events_is_limited(cluster, admin, method):
    refusal = attempt(admin.call, method, {"jobs": ["11." + "1" * LARGE_BYTES]})
    check(cluster, f"job id in {method}", refusal, "invalid_arguments", "jobs", "job ids")


def test_an_alias_cannot_repeat_a_long_text(cluster, admin):
    def repeated(times):
        return "[&long " + "x" * 500_000 + ", *long" * times + "]"

    assert len(admin.call("console_value", repeated(2))["result"]["value"]) == 3
    refusal = attempt(admin.call, "console_value", repeated(50_000))
    check(cluster, "YAML alias", refusal, "invalid_arguments", "text", "too many values")


def test_a_host_list_with_many_brackets_is_refused(cluster, admin):
    refusal = attempt(admin.exec, "device_set", {"devices": "n[1-32767]" + "[1]" * 240})
    check(cluster, "host list, 240 brackets", refusal, "invalid_parameter", "devices", "63")


def test_a_line_of_genders_that_cannot_fit_is_refused(cluster, admin):
    line = "n[1-8000] " + ",".join(f"k{at}=v" for at in range(100))
    refusal = attempt(admin.exec, "device_import", {"format": "genders", "text": line})
    check(cluster, "genders, 8,000 × 100 labels", refusal, "invalid_parameter", "text", "no room")


def test_a_zip_is_refused_by_the_size_that_it_states(cluster, admin, depot):
    # The content is small, so only the stated size can be the reason.
    with zipfile.ZipFile(depot / "large.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("image.bin", bytes(1000))
        archive.getinfo("image.bin").file_size = 1100 * MIB
    refusal = attempt(admin.exec, "firmware_image_load", {"from": "large.zip"})
    check(cluster, "zip of 1,100 MiB", refusal, "FAILED", None, "at most 1 GiB")


def test_there_are_32_feeds_at_most(make_cluster):
    cluster = make_cluster()
    admin = Rpc(cluster)

    def set_feed(number):
        return admin.exec("feed_set", {"name": f"f{number}", "as": "lines", "to": "file"})

    taken, refusal = until_refused(40, set_feed)
    check(cluster, "feeds", refusal, "invalid_parameter", "name", "32 feeds")
    assert taken == 32
    assert attempt(set_feed, 0) is None


def gauge(rpc, name):
    with rpc.connect() as connection:
        lines = connection.get(f"{rpc.url}/metrics").text.splitlines()
    [line] = [line for line in lines if line.split(" ")[0].split("{")[0] == name]
    return int(line.split()[-1])


def fill(cluster, admin):
    """Leaves no room for one more byte: only up to 4 MiB may there be so many values."""

    def missing():
        return 4 * MIB - gauge(admin, "tiebeam_config_bytes")

    add_values(cluster, VALUES_MAX + 100)
    cluster.output("config_set", path="app/rest", value="")
    while (count := min(15, missing() // 60_100)) > 0:
        value = dict(list(LARGE.items())[:count])
        cluster.output("config_set", path=f"app/fill{missing()}", value=value)
    cluster.output("config_set", path="app/rest", value="x" * missing())
    assert missing() == 0
    assert cluster.exec("config_set", path="app/more", value=1).cause == "too_large"


def size_problems(cluster):
    problems = cluster.output("cluster_info")["health"]["problems"]
    return [problem for problem in problems if "the configuration has" in str(problem)]


def test_a_full_configuration_warns_first_and_still_takes_what_keeps_things_safe(make_cluster):
    cluster = make_cluster()
    admin = Rpc(cluster)
    cluster.user("eve", "exausers")
    cluster.output("device_set", devices="d1", address=own_address())
    assert gauge(admin, "tiebeam_config_bytes_max") == 64 * MIB

    fill_up(cluster, VALUES_MAX * 80 // 100 - 1)
    assert size_problems(cluster) == []
    add_values(cluster, VALUES_MAX * 80 // 100)
    [problem] = size_problems(cluster)
    assert f"80 % of its {VALUES_MAX} values" in str(problem)
    assert "The largest path is app/junk" in str(problem)

    add_values(cluster, VALUES_MAX)
    one_more = {"path": "app/junk/more", "value": 1}
    refusal = attempt(admin.exec, "config_set", one_more)
    check(cluster, "configuration", refusal, "FAILED", None, f"values of {VALUES_MAX} allowed")
    for job, params in [
        ("user_modify", {"username": "eve", "login_enabled": False}),
        ("device_hold", {"devices": "d1", "why": "its fan has stopped"}),
        ("node_suspend", {"nid": 11}),
    ]:
        before = gauge(admin, "tiebeam_config_bytes")
        cluster.output(job, params)
        assert gauge(admin, "tiebeam_config_bytes") > before, job
    assert value_count(cluster) > VALUES_MAX
    assert attempt(admin.exec, "config_set", one_more).code == "FAILED"
    cluster.output("config_delete", path="app/junk")
    cluster.output("config_set", one_more)
    assert size_problems(cluster) == []


def add_node(cluster, node_id):
    """The cluster ends the node with its others."""
    cluster.nodes.append(Node(cluster.folder, node_id))
    return cluster.nodes[-1]


@pytest.mark.long
def test_a_node_joins_a_full_configuration(make_cluster):
    cluster = make_cluster()
    admin = Rpc(cluster)
    fill(cluster, admin)
    token, node = cluster.output("node_token")["token"], add_node(cluster, 12)
    began = time.monotonic()
    node.create("join", "--master", cluster.nodes[0].address, "--token", "-", stdin=token)
    node.start()
    print_line(cluster, "join when full", "works", time.monotonic() - began)
    assert "12" in cluster.output("cluster_info")["members"]
    assert gauge(admin, "tiebeam_config_bytes") > 4 * MIB


@pytest.mark.long
def test_a_full_configuration_is_restored_under_a_longer_name(make_cluster, tmp_path):
    cluster = make_cluster()
    fill(cluster, Rpc(cluster))
    values, old = cluster.client.config_get("app"), cluster.nodes[0]
    assert old.stop() == 0
    backup, passphrase = tmp_path / "backup", ["--passphrase-file", cluster.password_file]
    argv = [program("tiebeamd"), "backup", "--data", old.data, "--to", backup, *passphrase]
    subprocess.run(argv, check=True, timeout=PATIENCE, stdout=subprocess.DEVNULL)

    node = add_node(cluster, 12)
    node.name = "a-name-that-is-much-longer.rack-12.example"
    cluster.nodes.remove(old)
    began = time.monotonic()
    node.create("restore", "--from", backup, *passphrase)
    node.start()
    cluster.client = cluster.connect()
    print_line(cluster, "restore when full", "works", time.monotonic() - began)
    assert cluster.client.config_get("app") == values
    assert gauge(Rpc(cluster), "tiebeam_config_bytes") > 4 * MIB


@pytest.mark.long
def test_4_mb_of_devices_are_imported_again(make_cluster, tmp_path):
    old, new, file = make_cluster(), make_cluster(), tmp_path / "devices.yaml"
    add_pinned_devices(old, 8400)
    file.write_text(old.cli("config", "get", "devices").stdout)
    assert file.stat().st_size > 4_000_000
    began = time.monotonic()
    new.cli("devices", "import", file, limit=600)
    print_line(new, "devices import of 4 MB", "works", time.monotonic() - began)
    assert new.client.config_get("devices") == old.client.config_get("devices")


def test_a_comment_behind_a_value_in_json_is_named(cluster, tmp_path):
    file, value = tmp_path / "web.json", "80 // why"
    file.write_text(f'{{\n  "first": {value}\n}}\n')
    began = time.monotonic()
    ended = cluster.cli("config", "import", file, "--path", "app/web", "--yes", check=False)
    said = " ".join((ended.stderr or ended.stdout).replace(f"{tmp_path}/", "").split())
    print_line(cluster, f"JSON with `{value}`", said, time.monotonic() - began)
    assert ended.returncode != 0, json.dumps(cluster.client.config_get("app/web"))
    assert "`//` begins no comment" in said
