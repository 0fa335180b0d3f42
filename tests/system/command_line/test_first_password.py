"""A new user turns her one-time secret into a password with `tiebeam login`."""

import os
import pty
import select
import subprocess
import termios

import pytest

from lab.cluster import PASSWORD, PATIENCE, need, new_id, program, wait_for
from lab.shell import Shell

CHOSEN = "her own pässword"


class Newcomer:
    def __init__(self, cluster, home):
        number = new_id()
        self.name = f"user{number}"
        account = {"userid": number, "group": "exausers", "login_enabled": True}
        self.secret = cluster.output("user_create", account, username=self.name)["one_time_secret"]
        self.shell = Shell({"HOME": str(home), "TIEBEAM_SOCKET": str(home / "none")})
        self.login = f"login {self.name} --url {cluster.nodes[0].url} --ca {cluster.ca_file}"

    def log_in(self, *answers, status=0):
        """Answers each question on a terminal, and returns what that has shown."""
        keyboard, terminal = pty.openpty()
        argv = [need("setsid"), "--ctty", program("tiebeam"), *self.login.split()]
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
        process = subprocess.Popen(argv, env=self.shell.variables, **streams)
        shown = bytearray()

        def read():
            while select.select([keyboard], [], [], 0)[0]:
                shown.extend(os.read(keyboard, 4096))
            return shown.decode(errors="replace")

        def asks():
            assert process.poll() is None, read()
            # What is typed before the echo is off gets lost.
            return read().endswith(": ") and not termios.tcgetattr(keyboard)[3] & termios.ECHO

        try:
            for answer in answers:
                wait_for("a question", asks, pause=0.02)
                shown.extend(b"(typed)")
                os.write(keyboard, f"{answer}\n".encode())
            assert process.wait(PATIENCE) == status, read()
            return read()
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def user(cluster, tmp_path):
    return Newcomer(cluster, tmp_path)


def test_user_create_tells_a_person_how_the_secret_is_used(cluster):
    for number, terminal in [(1001, True), (1002, False)]:
        shell = Shell(cluster.cli_environment(), terminal)
        printed = shell(f"user create u{number} --userid {number} --group exausers --login-enabled")
        assert "one_time_secret" in printed
        assert ("tiebeam login" in printed) == terminal


def test_the_secret_sets_a_password_once(cluster, user):
    shown = user.log_in(user.secret, CHOSEN, CHOSEN)
    assert CHOSEN not in shown and user.secret not in shown
    assert user.name in user.shell("whoami")
    assert "user passwd" in user.log_in(user.secret, PASSWORD, PASSWORD, status=3)
    assert cluster.connect(user.name, CHOSEN).job_list()


def test_a_slip_does_not_use_up_the_secret(cluster, user):
    cluster.output("general_settings", changes={"login": {"password_chars_min": 12}})
    assert "New password" not in user.log_in("a wrong password", status=3)
    assert "differ" in user.log_in(user.secret, CHOSEN, PASSWORD, status=2)
    assert "password" in user.log_in(user.secret, "", "", status=2).partition("error")[2]
    assert "12 characters" in user.log_in(user.secret, "short", "short", status=4)
    user.log_in(f" {user.secret} ", CHOSEN, CHOSEN)


def test_a_script_gives_both_in_files(cluster, user, tmp_path):
    file = tmp_path / "secret"
    file.touch(0o600)
    file.write_text(f"{user.secret}\n")
    line = f"{user.login} --password-file {file}"
    assert "--new-password-file" in user.shell(line, status=3)
    user.shell(f"{line} --new-password-file {cluster.password_file}")
    assert cluster.connect(user.name).job_list()


def test_a_password_that_looks_like_a_secret_logs_in(cluster, user):
    cluster.output("user_passwd", username=user.name, password=user.secret)
    assert "New password" not in user.log_in(user.secret)
