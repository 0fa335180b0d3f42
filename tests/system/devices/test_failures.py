"""The result of a program on many machines, through OpenSSH, and the selector `failed:JOB`."""

import contextlib
import re

import pytest
import tiebeam

from lab.cluster import own_address, wait_for
from lab.devices import new_name, register
from lab.records import wait_for_record
from lab.shell import Shell
from lab.sshd import open_sshd

UPGRADE = """\
for n in $(seq 12); do
    echo "Get:$n http://mirror.example/debian stable-security/main amd64 libdemo$n 2.36-9 [2758 kB]"
done
case $1 in
*02) echo "E: You don't have enough free space in /var/cache/apt/archives/." >&2; exit 100 ;;
*03) echo "E: Could not get lock /var/lib/dpkg/lock-frontend." >&2; exit 100 ;;
*04) seq -f "compiling unit %g of the driver" 3500; echo "no module for this kernel"; exit 2 ;;
esac
echo 12 upgraded"""
CAUSES = {"c02": "enough free space", "c03": "Could not get lock", "c04": "no module for this"}
FAILED = [*CAUSES, "c05"]
GOOD = ["c01", "c06"]
SIX = "c[01-06]"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    settings = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": "nobody"}
    return make_module_cluster(settings=settings)


@pytest.fixture(scope="module", autouse=True)
def add_machines(cluster, tmp_path_factory):
    """Six machines are there from the start. Nothing listens at the address of c05."""
    with open_sshd(tmp_path_factory.mktemp("ssh"), "MaxStartups 100") as sshd:
        cluster.output("credential_set", sshd.credential, name="ssh")

        def add(devices):
            login = sshd.access | {"credential": "ssh"}
            cluster.output("device_set", devices=devices, address=sshd.host, ssh=login)
            cluster.output("device_trust", devices=devices)

        add(SIX)
        cluster.output("device_set", devices="c05", address=own_address())
        yield add


def define(cluster, script, name=None):
    """The script gets the device's name as `$1`."""
    name = name or new_name()
    file = cluster.folder / f"{name}.sh"
    file.write_text(script)
    program = {"on": "device", "acts": True, "argv": ["/bin/sh", str(file), "{name}"]}
    cluster.output("device_define", {"what": "program", "name": name, "as": program})
    return name


def run(cluster, devices, script, **more):
    return cluster.exec("device_run", devices=devices, program=define(cluster, script), **more)


def selected(cluster, devices):
    return [row["device"] for row in cluster.output("device_list", devices=devices)["rows"]]


@pytest.fixture(scope="module")
def upgrade(cluster):
    return cluster.exec("device_run", devices=SIX, program=define(cluster, UPGRADE, "upgrade"))


@pytest.fixture
def failed(upgrade):
    return f"failed:{upgrade.job_id}"


@pytest.fixture
def terminal(cluster):
    return Shell(cluster.cli_environment(), terminal=True)


def test_each_row_has_the_programs_last_words(cluster, upgrade):
    rows = upgrade.output
    for (name, cause), status in zip(CAUSES.items(), (100, 100, 2), strict=True):
        assert cause in rows[name]["error"] and f"status {status}" in rows[name]["error"], rows
    assert "port of ssh is closed" in rows["c05"]["error"], rows
    assert all(rows[name]["output"].rstrip().endswith("12 upgraded") for name in GOOD), rows
    record = cluster.cli("file", wait_for_record(cluster, rows["c04"]["job"])).stdout
    assert "unit 3500 " in record and "left out" in record
    wait_for_record(cluster, upgrade.job_id)
    story = cluster.cli("what-happened", "c02").stdout
    assert CAUSES["c02"] in story, story


@pytest.mark.usefixtures("upgrade")
@pytest.mark.parametrize("count", [6, pytest.param(50, marks=pytest.mark.long)])
def test_one_screen_has_the_causes_and_the_command_to_repeat(add_machines, terminal, count):
    if count > 6:
        add_machines(f"c[07-{count}]")
    command = f"device run devices: c[01-{count:02}] program: upgrade"
    screen = terminal(command, status=1)
    print(f"\n$ tiebeam {command}\n{screen}")
    assert sum(len(line) // 160 + 1 for line in screen.splitlines()) <= 24
    good = screen.index("c[01,06]" if count == 6 else "c[01,06-50]")
    assert all(cause in screen[good:] for cause in [*CAUSES.values(), "port of ssh is closed"])
    if count > 6:
        again = terminal(re.search("tiebeam (.*failed:[^`\n]*)", screen)[1], status=1)
        assert "4 of 4 devices" in again, again
    assert re.search(r"tiebeam .*failed:\d+\.\d+", screen)


@pytest.mark.long
def test_a_terminal_folds_equal_outputs(cluster, terminal):
    program = define(cluster, "[ $1 = c03 ] && echo 6.1.0-17 || echo 6.1.0-28")
    screen = terminal(f"device run devices: c[01-04] program: {program}")
    assert re.search(r"c\[01-02,04\].*\s+6.1.0-28", screen), screen
    assert re.search(r"c03.*\s+6.1.0-17", screen), screen


def test_a_terminal_does_not_fold_outputs_that_differ_before_their_last_lines(cluster, terminal):
    program = define(cluster, "[ $1 = c03 ] && echo 6.1.0-17 || echo 6.1.0-28; seq 11")
    screen = terminal(f"device run devices: c[01-04] program: {program}")
    assert re.findall(r"^(\S+): ok", screen, re.MULTILINE) == ["c[01-02,04]", "c03"], screen


def test_the_banner_of_sshd_is_no_part_of_an_output(cluster, terminal, tmp_path):
    (tmp_path / "banner").write_text("Authorized use only.\n" * 12)
    with open_sshd(tmp_path, f"Banner {tmp_path}/banner") as sshd:
        usual, old = (register(cluster, sshd) for _ in range(2))
        program = define(cluster, f"[ $1 = {old} ] && echo 6.1.0-17 || echo 6.1.0-28")
        screen = terminal(f"device run devices: {usual},{old} program: {program}")
        script = f"[ $1 = {old} ] && echo no disk || echo no memory >&2; exit 3"
        rows = run(cluster, [usual, old], script).output
    cluster.output("device_remove", devices=[usual, old])
    assert re.search(rf"{usual}.*\s+6.1.0-28\s+{old}.*\s+6.1.0-17", screen), screen
    assert "no disk" in rows[old]["error"] and "no memory" in rows[usual]["error"], rows
    assert "Authorized" not in f"{screen}{rows}" and "logged-in" not in f"{screen}{rows}"


@pytest.mark.long
def test_an_error_is_not_hidden_by_a_long_output_on_the_other_stream(cluster):
    for script in ("seq 30000; echo no disk >&2", "seq 30000 >&2; echo no disk >&2"):
        rows = run(cluster, GOOD, f"{script}; exit 3").output
        assert "no disk" in rows["c01"]["error"], rows


def words_of(result):
    return [row["result"] for row in result.output.values()]


def test_a_program_with_a_batch_stops_at_its_first_failure(cluster):
    devices, script = "c[01-03]", "[ $1 != c02 ]"
    assert words_of(run(cluster, devices, script, batch=1)) == ["ok", "failed", "not_run"]
    for more in ({}, {"batch": 1, "stop_after_failures": 2}):
        assert words_of(run(cluster, devices, script, **more)) == ["ok", "failed", "ok"]


@pytest.mark.long
def test_a_machine_that_no_login_reaches_counts_only_for_a_given_limit(cluster):
    result = run(cluster, "c[05-06]", "true", batch=1)
    assert words_of(result) == ["failed", "ok"] and result.output["c05"]["unharmed"], result
    result = run(cluster, "c[05-06]", "true", batch=1, stop_after_failures=1)
    assert words_of(result) == ["failed", "not_run"]


def test_the_selector_combines_with_others(cluster, failed):
    assert selected(cluster, failed) == FAILED
    assert selected(cluster, f"{SIX},!{failed}") == GOOD
    assert selected(cluster, ["c01", failed, "!c[03-05]"]) == ["c01", "c02"]


def test_an_empty_selection_is_never_all(cluster, failed):
    none = f"failed:{run(cluster, GOOD, 'true').check().job_id}"
    for job in ("device_list", "device_status", "firmware_update", "device_remove"):
        for devices in (none, [none], f"{none},!c01", f"!{none}"):
            with pytest.raises(tiebeam.InvalidParameter):
                cluster.exec(job, devices=devices)
    with pytest.raises(tiebeam.InvalidParameter):
        run(cluster, f"c02,!{failed}", "true")
    assert selected(cluster, f"c01,{none}") == selected(cluster, f"c01,!{none}") == ["c01"]


def refusal(client, job):
    """The error for this job in a selector, which must also come after `!`."""
    for devices in (f"c01,failed:{job}", f"c01,!failed:{job}"):
        with pytest.raises(tiebeam.InvalidParameter) as refused:
            client.exec("device_status", {"devices": devices})
    return str(refused.value).replace(job, "JOB")


@contextlib.contextmanager
def running(cluster, folder, devices, slow):
    """A job that takes one device at a time, and stands at `slow`. It fails on c02."""
    sign = folder / "runs"
    script = f"case $1 in c02) exit 1;; {slow}) touch {sign};; esac\n"
    script += f"while [ $1 = {slow} -a -e {sign} ]; do sleep 0.2; done"
    pace = {"batch": 1, "stop_after_failures": 2}
    job = cluster.start("device_run", pace, devices=devices, program=define(cluster, script))
    try:
        wait_for("the program", sign.exists)
        yield job
    finally:
        sign.unlink(missing_ok=True)
        cluster.result(job)


@pytest.mark.usefixtures("upgrade")
def test_a_job_without_final_results_is_an_error(cluster, tmp_path):
    client, call = cluster.client, {"devices": SIX, "program": "upgrade"}
    assert "dry run" in refusal(client, client.exec("device_run", call, dry_run=True).job_id)
    for job in ("11.999999", "yesterday", client.config_set("app/c01", 1).job_id):
        refusal(client, job)
    with running(cluster, tmp_path, "c01", slow="c01") as job:
        refusal(client, job)


def test_another_users_job_looks_like_an_unknown_one(cluster, upgrade):
    bob = cluster.user("bob", "exausers")
    cluster.output("permit_issue", to="bob", may=["device_run"], devices="c[01-02]")
    assert refusal(bob, upgrade.job_id) == refusal(bob, "11.999999")
    call = {"devices": "c02", "program": "upgrade"}
    own = bob.exec("device_run", call, check=False).job_id
    again = bob.exec("device_run", call | {"devices": f"failed:{own}"}, check=False)
    assert list(again.output) == ["c02"]


@pytest.mark.parametrize("prefix", ["", "all,!"])
def test_permits_schedules_and_definitions_refuse_it(cluster, failed, prefix):
    def calls(devices):
        permit = {"to": "group:exausers", "may": ["device_run"], "devices": devices}
        params = {"devices": devices, "program": "upgrade"}
        schedule = {"cron": "@yearly", "job": "device_run", "params": params}
        yield "permit_issue", permit
        yield "schedule_add", schedule | {"name": "again"}
        yield "cluster_apply", {"definition": {"permits": [permit]}}
        yield "cluster_apply", {"definition": {"schedules": {"again": schedule}}}

    for job, params in calls(prefix + failed):
        with pytest.raises((tiebeam.InvalidParameter, tiebeam.Failed), match="failed:JOB"):
            cluster.output(job, params)


@pytest.mark.long
def test_the_names_are_resolved_once(cluster, failed):
    call = {"devices": f"{failed},!c05", "program": define(cluster, "true")}
    plan = cluster.client.exec("device_run", call, dry_run=True).job_id
    first = cluster.client.exec("device_run", call, plan=plan, request_id="once")
    assert list(first.output) == list(CAUSES)
    assert "failed:" not in str(cluster.client.info(first.job_id)["parameters"])
    cluster.master().restart()
    repeated = cluster.client.exec("device_run", call, plan=plan, request_id="once")
    assert repeated.job_id == first.job_id and selected(cluster, failed) == FAILED


@pytest.mark.long
def test_devices_that_were_declined_or_not_begun_are_selected(cluster, tmp_path):
    with running(cluster, tmp_path, "c01", slow="c01"):
        result = run(cluster, "c[01-04]", "[ $1 = c02 ]", batch=1, stop_after_failures=1)
    assert words_of(result) == ["declined", "ok", "failed", "not_run"]
    assert selected(cluster, f"failed:{result.job_id}") == ["c01", "c03", "c04"]


@pytest.mark.long
def test_a_removed_device_does_not_block_the_others(cluster, add_machines):
    add_machines("scrap")
    job = run(cluster, "c01,scrap", "false").job_id
    cluster.output("device_remove", devices="scrap")
    assert selected(cluster, f"failed:{job}") == ["c01"]


@pytest.mark.long
def test_a_large_job_has_short_outputs_and_both_selections(cluster):
    cluster.output(
        "device_set", devices="x[001-999]", address=own_address(), ssh={"credential": "ssh"}
    )
    devices = "c01,c02,x[001-999]"
    result = run(cluster, devices, "seq 999; [ $1 = c01 ]", batch=1, stop_after_failures=1)
    output = result.output["c01"]["output"]
    assert output.startswith("…") and output.endswith("999\n") and len(output) < 200
    assert len(selected(cluster, f"failed:{result.job_id}")) == 1000
    assert selected(cluster, f"{devices},!failed:{result.job_id}") == ["c01"]


def assert_left_out(cluster, job, unknown):
    """The job was ok on c01, and has failed on c02."""
    others = f"c01,c02,{unknown},!failed:{job}"
    for devices, name in ((f"failed:{job}", "c02"), (others, "c01")):
        result = run(cluster, devices, "true")
        assert list(result.output) == [name]
        assert [unknown in warning for warning in result.warnings] == [True], result


@pytest.mark.long
def test_a_lost_connection_is_on_neither_side(cluster):
    # That is the status with which ssh reports a lost connection.
    result = run(cluster, "c[01-03]", "case $1 in c02) exit 1;; c03) exit 255;; esac")
    assert result.output["c03"]["may_still_run"]
    assert_left_out(cluster, result.job_id, "c03")


@pytest.mark.long
def test_a_cancelled_program_that_may_run_on_is_on_neither_side(cluster, tmp_path):
    with running(cluster, tmp_path, "c[01-03]", slow="c03") as job:
        cluster.client.cancel(job)
        assert cluster.result(job).output["c03"]["may_still_run"]
        assert_left_out(cluster, job, "c03")


@pytest.mark.long
def test_an_unknown_outcome_is_on_neither_side(cluster, add_machines, tmp_path):
    add_machines("unsure")
    with running(cluster, tmp_path, "c01,c02,unsure", slow="unsure") as job:
        cluster.master().kill_commands()
        assert cluster.result(job).output["unsure"]["result"] == "indeterminate"
    assert_left_out(cluster, job, "unsure")
