"""Other people's servers: finding them, and running them beside a cluster."""

import contextlib
import os
import signal
import socket
import subprocess

from .cluster import PATIENCE, lacking, need, wait_for
from .folders import TARGET


def printed_by(*argv, timeout=PATIENCE, **options):
    """The output of a program that must end well."""
    ended = subprocess.run(argv, capture_output=True, text=True, timeout=timeout, **options)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def prepared(name):
    """The folder into which `tests/prepare` has installed a tool."""
    folder = TARGET / name
    return folder if (folder / "prepared").exists() else lacking(f"{name}: run tests/prepare")


def certificate(folder, *hosts):
    """Writes `authority.pem`, and `cert.pem` with `key.pem` for IP addresses."""
    new = [need("openssl"), "req", "-x509", "-nodes", "-newkey", "ec"]
    new += ["-pkeyopt", "ec_paramgen_curve:P-256"]
    root = "-subj /CN=authority -keyout authority.key -out authority.pem"
    leaf = "-subj /CN=server -keyout key.pem -out cert.pem -CA authority.pem -CAkey authority.key"
    # Debian 12's pgBackRest looks for an address among the DNS names.
    names = ",".join(f"IP:{host},DNS:{host}" for host in hosts)
    leaf += f" -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    for arguments in (root, leaf):
        printed_by(*new, *arguments.split(), cwd=folder)


@contextlib.contextmanager
def serving(argv, log, place, **options):
    """Runs a server, which accepts at `place`: a socket's path, or host and port."""
    with log.open("ab") as file:
        options = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file} | options
        process = subprocess.Popen(argv, cwd=log.parent, process_group=0, **options)

    def accepts():
        assert process.poll() is None, log.read_text()
        with socket.socket(socket.AF_UNIX if isinstance(place, str) else socket.AF_INET) as line:
            return line.connect_ex(place) == 0

    with process:
        try:
            wait_for(f"{log.stem} accepts", accepts)
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
