"""What a device's program prints while it runs, and programs that follow a log."""

import getpass
import os
import signal
import subprocess
import time

import pytest
import tiebeam

from lab.approvals import Rule
from lab.cluster import PATIENCE, need, program, wait_for
from lab.devices import new_name, register, trust
from lab.journald import open_journald
from lab.sshd import open_sshd, write_script
from lab.transcript import CTRL_C, Terminal

PROGRAMS = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": getpass.getuser()}
TAIL = ["tail", "-n", "50", "-f", "{param:file}"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(settings=PROGRAMS)


@pytest.fixture(scope="module")
def sshd(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ssh")
    (folder / "banner").write_text("a banner\n")
    with open_sshd(folder, f"Banner {folder}/banner") as sshd:
        yield sshd


@pytest.fixture
def device(cluster, sshd):
    return register(cluster, sshd)


@pytest.fixture
def log(tmp_path):
    (tmp_path / "log").write_text("first\n")
    return tmp_path / "log"


def define(cluster, **fields):
    name = new_name()
    cluster.output("device_define", {"what": "program", "name": name, "as": fields})
    return name


def reader(cluster, argv=TAIL, **fields):
    params = [{"name": "file"}] if argv is TAIL else []
    return define(cluster, on="device", reads="lines", argv=argv, params=params, **fields)


def printed(cluster, job):
    info = cluster.client.info(job)
    if info.get("outcome"):
        return "".join(command["output"] for command in info["commands"])
    return "".join(live["output"] for live in (info.get("live") or {}).values())


def start_reading(cluster, client, device, name, log):
    job = client.start(
        "device_run", {"devices": device, "program": name, "with": {"file": str(log)}}
    )
    wait_for("the first line", lambda: printed(cluster, job) == "first\n")
    return job


def is_followed(log):
    return not subprocess.run(["pgrep", "-f", f"^tail .* {log}$"], capture_output=True).returncode


@pytest.mark.parametrize("on", ["device", "member"])
def test_lines_appear_while_a_program_runs_and_outlast_its_cancel(cluster, device, tmp_path, on):
    script = f"echo one; while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; seq 30000; echo last"
    script += f"; touch {tmp_path}/done; while echo; do sleep 0.2; done >&2"
    name = define(cluster, on=on, acts=True, argv=["/bin/sh", "-c", script])
    job = cluster.start("device_run", devices=device, program=name)
    wait_for("the first line", lambda: printed(cluster, job) == "one\n")
    (tmp_path / "go").touch()
    wait_for("the long output", lambda: (tmp_path / "done").exists())
    wait_for("later lines of the other stream", lambda: printed(cluster, job).endswith("\n" * 3))
    cluster.client.cancel(job)
    assert not cluster.result(job).ok
    output = cluster.cli("file", job, "--command", "run").stdout
    assert output.startswith("one\n1\n2\n") and "left out" in output and "\n30000\nlast\n" in output


def test_a_secret_that_arrives_in_two_pieces_is_masked(cluster, device):
    cluster.output("credential_set", name="split", user="u", secret="first-half-second-half")
    script = "printf 'key first-half'; sleep 0.3; echo -second-half; printf first-half; sleep 60"
    name = define(cluster, acts=True, credential="split", argv=["/bin/sh", "-c", script])
    job = cluster.start("device_run", devices=device, program=name)
    wait_for("the masked line", lambda: printed(cluster, job) == "key [secret]\n")
    cluster.client.cancel(job)
    cluster.result(job)
    assert "half" not in printed(cluster, job)


def follow(cluster, *words):
    """Starts `device run` in a process group of its own."""
    argv = [need("timeout"), "--foreground", str(PATIENCE), program("tiebeam"), "device", "run"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen(
        [*argv, *words], env=cluster.cli_environment(), process_group=0, **pipes
    )


def test_a_last_line_without_a_line_break_is_printed(cluster, device):
    name = reader(cluster, ["printf", "one\\ntwo"])
    assert cluster.cli("device", "run", device, name).stdout.splitlines() == ["one", "two"]
    assert cluster.output("device_run", devices=device, program=name)[device]["command"] == "lines"


def test_the_command_line_fails_if_it_cannot_print_all_lines(cluster, device, tmp_path):
    script = f"echo first; while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; seq 50000"
    with follow(cluster, device, reader(cluster, ["/bin/sh", "-c", script])) as follower:
        assert follower.stdout.readline() == "first\n"
        job = next(cluster.client.history(name="device_run"))["job"]
        os.killpg(follower.pid, signal.SIGSTOP)
        try:
            (tmp_path / "go").touch()
            cluster.result(job).check()
            [command] = cluster.client.info(job)["commands"]
            [blob] = (cluster.nodes[0].data / "blobs").rglob(command["output_sha256"])
            blob.unlink()
        finally:
            os.killpg(follower.pid, signal.SIGCONT)
        lines, errors = follower.communicate()
    assert follower.returncode == 1 and "50000" not in lines and job in errors, errors


def test_the_command_line_fails_if_the_node_keeps_only_the_first_lines(make_cluster, sshd):
    cluster = make_cluster(settings=PROGRAMS | {"exec.output_bytes_max": "64KiB"})
    name = reader(cluster, ["seq", "50000"])
    ended = cluster.cli("device", "run", register(cluster, sshd), name, check=False)
    assert ended.returncode == 1 and "exec.output_bytes_max" in ended.stderr
    assert ended.stdout.startswith("1\n2\n")


def test_the_command_line_follows_a_log_until_ctrl_c(cluster, device, log):
    with follow(cluster, device, reader(cluster), "--with", f"{{file: {log}}}") as follower:
        assert follower.stdout.readline() == "first\n"
        delays = []
        for number in range(5):
            began = time.monotonic()
            with log.open("a") as file:
                file.write(f"line {number}\n")
            assert follower.stdout.readline() == f"line {number}\n"
            delays.append(round(time.monotonic() - began, 2))
        print(f"seconds until a line reaches the follower: {delays}")
        follower.send_signal(signal.SIGINT)
        assert follower.communicate() == ("", "")
    job = next(cluster.client.history(name="device_run"))["job"]
    assert cluster.result(job).name == "CANCELLED" and "line 4" in printed(cluster, job)
    wait_for("the end of tail", lambda: not is_followed(log))


@pytest.mark.long
def test_the_transcript_of_following_a_units_journal(make_cluster, tmp_path):
    cluster = make_cluster(settings={"exec.enabled": True})
    cluster.user("bob", "exausers")
    admin = Terminal(cluster.cli_environment())
    bob = Terminal(cluster.cli_environment("bob"), "bob")
    with open_journald(tmp_path, "n0017") as journald, open_sshd(tmp_path) as sshd:
        pid_file = tmp_path / "journalctl.pid"
        script = f'echo $$ > {pid_file}; exec {journald.journalctl} "$@"'
        write_script(sshd.programs / "journalctl", script)
        cluster.output("credential_set", sshd.credential, name="login")
        fields = {"address": sshd.host, "ssh": sshd.access | {"credential": "login"}}
        cluster.output("device_set", fields, devices="n0017", groups=["teaching"])
        assert not trust(cluster, "n0017")
        journald.log("slurmd", "launch task 4711.0")

        admin("""tiebeam device define program journal --as '{on: device, reads: lines,
    argv: [journalctl, -f, -n, "50", -u, "{param:unit}"], params: [{name: unit, type: name}]}'""")
        admin("tiebeam permit issue bob --may device_run/journal --devices group:teaching")
        with bob.typing("tiebeam device run n0017 journal --with '{unit: slurmd}'", 130) as screen:
            screen.shows(r"n0017 slurmd\[\d+\]: launch task 4711.0\n")
            journald.log("munged", "of another unit")
            journald.log("slurmd", "launch task 4712.0")
            screen.shows("launch task 4712.0\n")
            screen.press(CTRL_C)
        job = next(cluster.client.history(name="device_run"))["job"]
        assert cluster.result(job).name == "CANCELLED"
        assert "4712.0" in printed(cluster, job) and "another unit" not in printed(cluster, job)
        wait_for("the end of journalctl", lambda: not runs(pid_file.read_text().strip()))


def runs(pid):
    """A process that nobody has reaped has no program."""
    return os.path.exists(f"/proc/{pid}/exe")


def test_a_reader_holds_nothing_up_and_spends_no_use(cluster, device, log):
    name, bob = reader(cluster), cluster.user("bob", "exausers")
    acting = define(cluster, on="device", acts=True, argv=["true"])
    cluster.output("permit_issue", to="bob", may=[f"device_run/{name}"], devices=device, uses=1)
    jobs = [start_reading(cluster, bob, device, name, log)]
    cluster.output("device_run", devices=device, program=acting)
    cluster.output("device_hold", devices=device, why="repair")
    freeze = {"name": name, "jobs": ["device_run"], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="sale")
    rule = Rule(cluster).turn_on()
    try:
        jobs.append(start_reading(cluster, bob, device, name, log))
        with pytest.raises(tiebeam.Forbidden):
            cluster.exec("device_run", devices=device, program=acting)
    finally:
        rule.turn_off()
    assert cluster.exec("device_run", devices=device, program=acting).name == "DECLINED"
    cluster.client.exec("cluster_freeze_remove", {"name": name}, reason="over")
    for job in jobs:
        bob.cancel(job)
        cluster.result(job)
    for other in ({"program": acting}, {"program": name, "devices": register_other(cluster)}):
        with pytest.raises(tiebeam.Forbidden):
            bob.exec("device_run", {"devices": device} | other)
    [row] = cluster.output("device_status", devices=device)["rows"]
    assert acting in row["last_act"]


def register_other(cluster):
    cluster.output("device_set", devices="other", address="127.0.0.1")
    return "other"


def test_a_reader_ends_ok_at_its_limits_and_fails_with_its_program(cluster, device, log):
    timed = reader(cluster, timeout_s=2)
    assert (
        cluster.cli("device", "run", device, timed, "--with", f"{{file: {log}}}").stdout
        == "first\n"
    )
    flood = cluster.cli("device", "run", device, reader(cluster, ["yes", "a line"])).stdout
    assert 2**20 <= len(flood) < 2**20 + 100 and "1 MiB" in flood[-100:]
    failed = cluster.cli("device", "run", device, timed, "--with", "{file: /none}", check=False)
    assert failed.returncode == 1 and "/none" in failed.stdout


def test_a_reader_is_no_action_and_no_check(cluster, device):
    name = reader(cluster, ["true"])
    cluster.output("credential_set", name="any", user="u", secret="a-secret")
    for more in ({"acts": True}, {"rekeys": True}, {"credential": "any"}):
        with pytest.raises(tiebeam.InvalidParameter):
            define(cluster, reads="lines", argv=["/bin/sh"], **more)
    for job, params in [
        ("device_run", {"devices": f"{device},{register_other(cluster)}", "program": name}),
        ("device_status", {"checks": [name]}),
        ("device_reboot", {"ladder": [f"program:{name}"]}),
    ]:
        with pytest.raises(tiebeam.InvalidParameter):
            cluster.exec(job, {"devices": device} | params)
