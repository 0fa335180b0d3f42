"""Logins that run no shell, a site's own ssh settings, and machines with only BusyBox."""

import os
import subprocess

import pytest

from lab.cluster import need
from lab.devices import register, status
from lab.neighbour import printed_by
from lab.sshd import open_sshd, write_script

# Before version 1.30, BusyBox took the seconds only as an option.
OLD_TIMEOUT = """\
seconds=10 signal=TERM
while getopts t:s: option; do
    case $option in t) seconds=$OPTARG ;; s) signal=$OPTARG ;; *) exit 1 ;; esac
done
shift $((OPTIND - 1))
exec {busybox} timeout -s "$signal" "$seconds" "$@"
"""


@pytest.fixture(scope="module")
def site_settings(tmp_path_factory):
    """The file that the cluster's ssh reads in place of the user's and the system's."""
    file = tmp_path_factory.mktemp("site") / "ssh_config"
    file.touch()
    write_script(file.with_name("ssh"), f'exec {need("ssh")} -F {file} "$@"')
    return file


@pytest.fixture(scope="module")
def cluster(make_module_cluster, site_settings):
    return make_module_cluster(environment={"PATH": f"{site_settings.parent}:{os.environ['PATH']}"})


@pytest.mark.parametrize("banner", ["Welcome.", "Idle sessions are timed out after an hour."])
def test_a_login_without_a_shell_is_refused_whatever_the_banner_says(cluster, tmp_path, banner):
    (tmp_path / "banner").write_text(banner + "\n")
    line = "Password change required but no TTY available."
    settings = f"Banner {tmp_path}/banner", f"ForceCommand echo '{line}' >&2; exit 1"
    with open_sshd(tmp_path, *settings) as sshd:
        row = status(cluster, register(cluster, sshd), "ssh")
    assert row["ssh"] == "refused", row
    assert line in row["why"]


def test_the_output_of_a_forced_command_is_shown(cluster, tmp_path):
    line = 'Please login as the user "debian" rather than the user "root".'
    with open_sshd(tmp_path, f"ForceCommand echo '{line}'; echo; exit 142") as sshd:
        row = status(cluster, register(cluster, sshd), "ssh")
    assert row["ssh"] == "refused", row
    assert line in row["why"]


def test_a_remote_command_of_the_site_does_not_break_logins(cluster, site_settings, tmp_path):
    with open_sshd(tmp_path) as sshd:
        site_settings.write_text(f"Host {sshd.host}\nRemoteCommand touch {tmp_path}/ran\n")
        row = status(cluster, register(cluster, sshd), "ssh")
    assert row["ssh"] == "ok", row
    assert not (tmp_path / "ran").exists()


@pytest.fixture
def job_step(tmp_path):
    """A process that `ps` shows as it shows the step of a Slurm job."""
    program = tmp_path / "slurmstepd"
    program.symlink_to(need("sleep"))
    with subprocess.Popen(["slurmstepd: [4711.batch]", "300"], executable=program) as step:
        yield
        step.kill()


@pytest.mark.usefixtures("job_step")
@pytest.mark.parametrize("timeout", ["current", "needs-t"])
def test_facts_are_read_with_only_busybox(cluster, tmp_path, timeout):
    busybox = need("busybox")
    # Some builds have `mountpoint`. The login is on this machine, so nothing may stop that.
    left_out = {"mountpoint", "halt", "poweroff", "reboot"}
    with open_sshd(tmp_path, system_programs=False) as sshd:
        for applet in set(printed_by(busybox, "--list").split()) - left_out:
            (sshd.programs / applet).symlink_to(busybox)
        if timeout == "needs-t":
            (sshd.programs / "timeout").unlink()
            write_script(sshd.programs / "timeout", OLD_TIMEOUT.format(busybox=busybox))
            # Debian's BusyBox shell prefers its own applets to those in PATH.
            (sshd.programs / "sh").unlink()
            (sshd.programs / "sh").symlink_to("/bin/sh")
        checks = "mount:/proc", f"mount:{tmp_path}", f"df:{tmp_path}", "jobs"
        row = status(cluster, register(cluster, sshd), *checks)
    mounted, not_mounted, free_gib, jobs = (row[check] for check in checks)
    assert isinstance(free_gib, int | float), row
    assert isinstance(jobs, int) and jobs >= 1, row
    assert (mounted, not_mounted) == ("ok", "bad"), row
