"""A user's second factor, whose codes come from oathtool."""

import time
from pathlib import Path

import tiebeam

from .cluster import PASSWORD, PATIENCE, lacking, need, wait_for
from .neighbour import printed_by


class Clock:
    """Moves the clocks of the nodes that have `environment` ahead."""

    def __init__(self, folder):
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        self.file, self.ahead_s = folder / "clock", 0
        self.file.write_text("+0\n")
        self.environment = {"LD_PRELOAD": library or lacking("libfaketime"), "NO_FAKE_STAT": 1}
        self.environment |= {"FAKETIME_TIMESTAMP_FILE": self.file, "FAKETIME_NO_CACHE": 1}

    def advance(self, seconds):
        self.ahead_s += seconds
        self.file.with_suffix(".new").write_text(f"+{self.ahead_s}\n")
        self.file.with_suffix(".new").replace(self.file)


class Factor:
    def __init__(self, secret, clock=None):
        self.secret, self.clock, self.last_step = secret, clock, 0

    def step(self):
        return int(time.time() + (self.clock.ahead_s if self.clock else 0)) // 30

    def code_of(self, step):
        return printed_by(need("oathtool"), "--totp", "-b", f"-N@{step * 30}", self.secret).strip()

    def code(self):
        """One that is valid for at least 30 seconds, and that has not been used."""
        if self.clock and self.last_step > self.step():
            self.clock.advance(30)
        wait_for("the next code", lambda: self.last_step <= self.step())
        self.last_step = max(self.step(), self.last_step + 1)
        return self.code_of(self.last_step)

    def wrong_code(self):
        valid = [self.code_of(self.step() + offset) for offset in range(-1, 3)]
        return next(code for digit in "01234" if (code := digit * 6) not in valid)


def enrol(cluster, name, password=PASSWORD, clock=None):
    """Returns the `Factor`, and the token of the login that has enrolled it."""
    factor = Factor(cluster.client.call("totp_begin", [name])["secret"], clock)
    login = cluster.client.call("user_login", [name, password, None, factor.code(), factor.secret])
    return factor, login["token"]


def session_of(cluster, token):
    urls = [node.url for node in cluster.nodes]
    return tiebeam.Client(urls, ca=cluster.ca_file, token=token, timeout=PATIENCE)
