"""No act ends a job of a real Slurm, whatever `sinfo` calls the node and whether ssh works."""

import contextlib
import os
import signal

import pytest

from lab.cluster import wait_for
from lab.devices import register, status
from lab.site import open_site
from lab.slurm import open_slurm
from lab.sshd import open_sshd, write_script

BUSY = ("running", "suspended", "completing", "inval")
NODES = (*BUSY, "hung", "rebooting", "no-ssh", "idle")
DEVICE = {"scheduler": "slurm", "down_s": 5, "up_s": 20, "per_day": 8}
ACTS = {
    "off": ("device_power", {"to": "off"}),
    "cycle": ("device_power", {"to": "cycle"}),
    "reset": ("device_power", {"to": "reset"}),
    "reboot": ("device_reboot", {}),
}
# The job of the node `completing` stays in its epilog until the file appears.
EPILOG = """\
[ "$SLURMD_NODENAME" = completing ] || exit 0
for _ in $(/usr/bin/seq 600); do [ -e {released} ] && break; /bin/sleep 0.5; done
exit 0"""


class Batch:
    """What these tests do with Slurm beyond `lab.slurm`."""

    def __init__(self, slurm):
        self.slurm = slurm
        self.released = slurm.folder / "released"

    def job_state(self, node):
        return self.slurm.run("squeue", "--noheader", "--format=%T", f"--name={node}")

    def wait_for_job(self, node, state):
        wait_for(f"a job is {state} on {node}", lambda: self.job_state(node) == state, pause=0.3)

    def submit(self, node):
        """Returns the id of a job that runs on the node."""
        started = self.slurm.folder / f"started-{node}"
        options = ["--parsable", "--no-requeue", "--chdir=/", "--output=/dev/null"]
        script = f"touch {started}; exec sleep 600"
        job = self.slurm.run("sbatch", *options, "-J", node, "-w", node, "--wrap", script)
        wait_for(f"the job on {node}", started.exists)
        return job

    @contextlib.contextmanager
    def frozen(self, daemon):
        """Stops `controller`, or a node's slurmd, inside the `with`."""
        pid = int((self.slurm.folder / f"{daemon}.pid").read_text())
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def end_jobs(self):
        """A step outlives its slurmd, so the jobs must end before Slurm does."""
        self.released.touch()
        self.slurm.run("scancel", "--partition=batch")
        wait_for("no jobs", lambda: not self.slurm.run("squeue", "--noheader"), pause=0.3)


@pytest.fixture(scope="module")
def batch(tmp_path_factory):
    with open_slurm(tmp_path_factory.mktemp("slurm"), NODES) as slurm:
        batch = Batch(slurm)
        epilog = slurm.folder / "epilog"
        write_script(epilog, EPILOG.format(released=batch.released))
        # With `config_overrides`, no node ever becomes `inval`.
        settings = f"Epilog={epilog}\nRebootProgram=/bin/true"
        slurm.reconfigure("SlurmdParameters=config_overrides", settings)
        try:
            jobs = {node: batch.submit(node) for node in NODES if node != "idle"}
            slurm.reconfigure("NodeName=inval ", "NodeName=inval RealMemory=900000000 ")
            slurm.wait_for("inval", "inval")
            slurm.run("scontrol", "suspend", jobs["suspended"])
            slurm.run("scancel", jobs["completing"])
            batch.wait_for_job("suspended", "SUSPENDED")
            batch.wait_for_job("completing", "COMPLETING")
            yield batch
        finally:
            batch.end_jobs()


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    """The first folder in the daemon's PATH."""
    return tmp_path_factory.mktemp("programs")


@pytest.fixture(scope="module")
def site(tmp_path_factory, batch, programs):
    environment = batch.slurm.environment | {"PATH": f"{programs}:{os.environ['PATH']}"}
    with open_site(tmp_path_factory.mktemp("s"), environment=environment) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture(scope="module")
def machine(site):
    """`machine(name, login)` gives that device's host: on, and with no requests so far."""
    hosts = {}

    def prepare(name, login=True, **fields):
        if name not in hosts:
            (hosts[name],) = site.machine(name, DEVICE | fields, ssh=name != "no-ssh").hosts
        host = hosts[name]
        if host.power != "On":
            host.reboot()
            wait_for(f"{name} is up", lambda: host.up)
        host.up = login
        host.resets.clear()
        return host

    return prepare


def act(cluster, device, name, **more):
    """The job's result name, or `in use` if it was declined for that reason."""
    job, params = ACTS[name]
    result = cluster.exec(job, params, devices=device, **more)
    return "in use" if result.name == "DECLINED" and "in use" in result.description else result.name


@pytest.mark.parametrize(
    "nodes", [BUSY[:2], pytest.param(BUSY[2:], marks=pytest.mark.long)], ids="-".join
)
def test_a_node_with_a_job_is_spared_unless_the_call_says_busy(cluster, batch, machine, nodes):
    wrong = []
    for node in nodes:
        for login in (True, False):
            machine(node, login)
            assert (status(cluster, node, "ssh")["ssh"] == "ok") == login
            word = batch.slurm.word(node)
            job_state = batch.job_state(node)
            assert job_state == ("RUNNING" if node == "inval" else node.upper())

            outcomes = {}
            requests = []
            for name in ACTS:
                host = machine(node, login)
                outcomes[name] = act(cluster, node, name)
                requests += host.resets
            host = machine(node, login)
            with_busy = act(cluster, node, "off", busy=True), list(host.resets)

            line = f"{node:10} ssh {'up' if login else 'down':4}  sinfo {word:10}"
            line += f"  squeue {job_state:10}  {outcomes}  requests {requests}  busy {with_busy}"
            print(line)
            is_spared = set(outcomes.values()) == {"in use"} and not requests
            if not is_spared or with_busy != ("OK", ["ForceOff"]):
                wrong.append(line)
    assert not wrong, "\n".join(wrong)


def test_a_node_without_ssh_is_spared(cluster, machine):
    host = machine("no-ssh")
    assert (act(cluster, "no-ssh", "off"), host.resets) == ("in use", [])


@pytest.mark.parametrize("login", [True, False])
def test_an_idle_node_is_switched_off(cluster, machine, login):
    host = machine("idle", login)
    assert (act(cluster, "idle", "off"), host.resets) == ("OK", ["ForceOff"])


def test_a_device_without_a_scheduler_and_without_a_login_is_switched_off(site):
    (host,) = site.machine("unscheduled", ssh=True).hosts
    host.up = False
    assert (act(site.cluster, "unscheduled", "off"), host.resets) == ("OK", ["ForceOff"])


def test_a_node_that_does_not_respond_is_only_spared_while_its_login_works(cluster, batch, machine):
    host = machine("hung")
    with batch.frozen("hung"):
        batch.slurm.run("scontrol", "update", "NodeName=hung", "State=NoResp")
        assert (batch.slurm.word("hung"), batch.job_state("hung")) == ("allocated*", "RUNNING")
        assert (act(cluster, "hung", "off"), host.resets) == ("in use", [])
        host.up = False
        assert (act(cluster, "hung", "reset"), host.resets) == ("OK", ["ForceRestart"])


def test_a_node_whose_power_is_off_is_started_although_slurm_has_a_job(cluster, machine):
    host = machine("running")
    host.lose_power()
    assert (act(cluster, "running", "reboot"), host.resets) == ("OK", ["On"])


@pytest.mark.parametrize(("login", "outcome"), [(True, "OK"), (False, "DECLINED")])
def test_a_node_that_slurm_does_not_know_needs_a_login(cluster, machine, login, outcome):
    host = machine("stranger", login)
    result = cluster.exec("device_power", devices="stranger", to="off")
    assert (result.name, host.resets) == (outcome, ["ForceOff"] if login else []), result


@pytest.mark.parametrize("ps", ["echo 'slurmstepd: [7.batch]'", "exit 1"], ids=["job", "no-count"])
def test_without_slurm_a_login_must_count_no_jobs(cluster, bmc, tmp_path, ps):
    with open_sshd(tmp_path) as sshd:
        write_script(sshd.programs / "ps", ps)
        write_script(sshd.programs / "who", "exit 0")
        cluster.output("credential_set", bmc.credential, name="scripted")
        access = bmc.access | {"credential": "scripted"}
        device = register(cluster, sshd, bmc=access, scheduler="slurm")
        result = cluster.exec("device_power", devices=device, to="off")
    assert (result.name, bmc.resets) == ("DECLINED", []), result


def test_without_squeue_the_state_still_spares_a_node(cluster, machine, programs):
    hosts = {"running": machine("running"), "suspended": machine("suspended", login=False)}
    write_script(programs / "squeue", "exit 1")
    try:
        results = [cluster.exec("device_power", devices=node, to="off") for node in hosts]
    finally:
        (programs / "squeue").unlink()
    assert "Slurm has jobs there (allocated)" in results[0].description
    assert "squeue failed" in results[1].description
    assert not any(host.resets for host in hosts.values())


def test_while_the_controller_is_silent_only_a_login_clears_a_node(cluster, batch, machine):
    hosts = {"idle": machine("idle"), "running": machine("running", login=False)}
    with batch.frozen("controller"):
        jobs = [cluster.start("device_power", devices=node, to="off") for node in hosts]
        outcomes = [cluster.result(job).name for job in jobs]
    # Drains share recent responses of Slurm, so the next test must not find this silence.
    assert (
        "Slurm has jobs there"
        in cluster.exec("device_power", devices="running", to="off").description
    )
    assert outcomes == ["OK", "DECLINED"]
    assert [host.resets for host in hosts.values()] == [["ForceOff"], []]


@pytest.mark.parametrize("node", ["suspended", "inval"])
def test_a_drain_waits_for_a_job_that_sinfo_does_not_show(cluster, machine, node):
    host = machine(node)
    result = cluster.exec("device_reboot", devices=node, drain=True, drain_s=1)
    assert not host.resets
    assert "drain_s is over" in result.description


def test_a_node_that_only_has_a_reason_is_drained(cluster, batch, machine):
    host = machine("rebooting")
    batch.slurm.run("scontrol", "reboot", "reason=new microcode", "rebooting")
    assert batch.slurm.word("rebooting") == "allocated@"
    job = cluster.start("device_reboot", devices="rebooting", drain=True, drain_s=600)

    def is_draining():
        return batch.slurm.word("rebooting").startswith("draining")

    try:
        wait_for("a drain, or the job's end", lambda: is_draining() or cluster.client.wait(job, 1))
        assert is_draining(), cluster.result(job)
        assert "new microcode" in batch.slurm.reason("rebooting")
    finally:
        cluster.client.cancel(job)
        cluster.result(job)
        batch.slurm.run("scontrol", "cancel_reboot", "rebooting")
    assert not host.resets


@pytest.mark.long
@pytest.mark.parametrize("addition", ["", " : Not responding", " : reboot issued"])
def test_resume_lifts_the_mark_with_slurms_own_additions(cluster, batch, machine, addition):
    machine("idle")
    batch.slurm.drain("idle", f"tiebeam job 1.5{addition}")
    result = cluster.exec("device_reboot", devices="idle", resume=True).check()
    assert not result.warnings
    assert (batch.slurm.state("idle"), batch.slurm.reason("idle")) == ("idle", "none")


def test_resume_keeps_a_mark_that_a_person_has_added_to(cluster, batch, machine):
    machine("idle")
    reason = "tiebeam job 1.5 failed twice, bad DIMM"
    batch.slurm.drain("idle", reason)
    result = cluster.exec("device_reboot", devices="idle", resume=True)
    assert (batch.slurm.state("idle"), batch.slurm.reason("idle")) == ("drained", reason)
    assert any("is not resumed" in warning for warning in result.warnings), result
