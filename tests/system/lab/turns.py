"""Servers that share a template, with real watchers and one journal of all their reloads."""

import contextlib
import os
import signal
import time
from pathlib import Path

from .cluster import PATIENCE, wait_for
from .render import Server
from .servers import listing
from .templates import HELD_TIMEOUT_S

# A watcher that may install begins within this time, unless the machine is very busy.
GLANCE_S = 1.5
# A new master grants no turn for 12 s.
BEYOND_NEW_MASTER_S = 18
RELOAD = """value=$(cat a.conf); echo "begin {host} $value" >>../journal
while [ -e hold ]; do sleep 0.05; done; {more}
echo "end {host} $value" >>../journal"""
# All servers refuse a value with `bad` in it, and each those in its file `refused`.
JUDGE = "! grep -q bad a.conf && ! grep -qxFf refused a.conf"


def assert_stays(look, wanted, seconds=GLANCE_S):
    """A busy machine can hide a fault from this, but cannot make it fail."""
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        assert (seen := look()) == wanted, f"{seen}, and not {wanted}"
        time.sleep(0.2)


def _descendants(pid):
    children = []
    with contextlib.suppress(OSError):
        for file in Path(f"/proc/{pid}/task").glob("*/children"):
            children += map(int, file.read_text().split())
    return children + [each for child in children for each in _descendants(child)]


def _signal(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Member(Server):
    """Its `reload` waits while its file `hold` exists."""

    def __init__(self, fleet, host):
        super().__init__(fleet.service, fleet.folder / host)
        self.fleet, self.host = fleet, host
        self.argv += ["--var", f"name={host}"]
        self.watcher = None
        self.refuse()
        self.configure(**fleet.keys)

    def configure(self, judge="verify", work="", **keys):
        """`judge` is the command that refuses values. `work` is a part of each reload."""
        scripts = {"reload": RELOAD.format(host=self.host, more=work)}
        scripts[judge] = f"{scripts.get(judge, '')}\n{JUDGE}"
        commands = {name: self.shell(script) for name, script in scripts.items()}
        self.write_template(**commands | {"timeout_s": HELD_TIMEOUT_S} | keys)

    def refuse(self, *values):
        (self.folder / "refused").write_text("".join(f"{value}\n" for value in values))

    def start(self, *flags):
        self.watcher = self.fleet.stack.enter_context(self.watch(*flags))
        return self.watcher

    def hold(self):
        (self.folder / "hold").touch()

    def let_go(self):
        (self.folder / "hold").unlink(missing_ok=True)

    def shut_down(self, how=signal.SIGTERM):
        """Ends the watcher together with its step, as the end of its machine does."""
        process = self.watcher.process
        process.send_signal(signal.SIGSTOP)
        family = set()
        while found := set(_descendants(process.pid)) - family:
            _signal(found, signal.SIGSTOP)
            family |= found
        with self.fleet.journal.open("a") as journal:
            journal.write(f"end {self.host} -\n")
        process.send_signal(how)
        process.send_signal(signal.SIGCONT)
        try:
            process.wait(PATIENCE)
        finally:
            _signal(family, signal.SIGKILL)


class Fleet:
    """Its servers begin `current` with the value `first`, and end with `stack`.

    `keys` are those of `Member.configure`.
    """

    def __init__(self, stack, service, folder, count, first="one", **keys):
        folder.mkdir(exist_ok=True)
        self.stack, self.service, self.folder, self.keys = stack, service, folder, keys
        self.journal = folder / "journal"
        self.members = []
        stack.callback(self.let_go)
        service.set(first)
        for _ in range(count):
            self.add().start().wait_for_log("changed:")
        self.wait_until_current()
        self.journal.write_text("")

    def add(self):
        self.members.append(Member(self, f"web{len(self.members) + 1:03}"))
        return self.members[-1]

    def others(self, *members):
        return [member for member in self.members if member not in members]

    def hold(self):
        for member in self.members:
            member.hold()

    def let_go(self):
        for member in self.members:
            member.let_go()

    @contextlib.contextmanager
    def only(self, member):
        """The other watchers are frozen inside the `with`, so that this one goes first."""
        pids = [other.watcher.process.pid for other in self.others(member)]
        _signal(pids, signal.SIGSTOP)
        try:
            yield
        finally:
            _signal(pids, signal.SIGCONT)

    def events(self):
        return [line.split(" ", 2) for line in self.journal.read_text().split("\n")[:-1]]

    def _reloading_after_each_event(self):
        hosts = set()
        for word, host, _ in self.events():
            hosts = hosts | {host} if word == "begin" else hosts - {host}
            yield hosts

    def reloading(self):
        *_, hosts = set(), *self._reloading_after_each_event()
        return [member for member in self.members if member.host in hosts]

    def most_at_once(self):
        return max(map(len, self._reloading_after_each_event()), default=0)

    def loaded(self, value):
        """The hosts that have ever begun a reload with this value."""
        return {host for word, host, text in self.events() if (word, text) == ("begin", value)}

    def wait_for_reloads(self, count, without=()):
        """Returns the servers that are held in a reload, once they are this many and stay so."""

        def look():
            return [member for member in self.reloading() if member not in without]

        wait_for(f"{count} reloads", lambda: len(look()) >= count)
        assert_stays(lambda: len(look()), count)
        return look()

    def rows(self):
        name = self.keys.get("name", "web")
        rows = listing(self.service.cluster, path=self.service.path, name=name).output
        return {row["host"]: row for row in rows if row["user"] == self.service.name}

    def wait_for(self, state, *members):
        def look():
            rows = self.rows()
            return all(rows.get(member.host, {}).get("state") == state for member in members)

        try:
            wait_for(f"{[member.host for member in members]} are {state}", look, pause=0.2)
        except AssertionError as error:
            error.add_note(f"{self.rows()}\n{self.events()[-40:]}")
            raise

    def wait_until_current(self):
        self.wait_for("current", *self.members)

    def wait_until_held_up(self):
        """Returns the server that has failed, once it holds up all the others."""

        def look():
            rows = self.rows()
            for member in self.members:
                seen = [rows.get(other.host, {}) for other in self.others(member)]
                seen = {(row.get("state"), row.get("held_up_by")) for row in seen}
                if seen == {("behind", member.host)}:
                    return member
            return None

        failed = wait_for("one server holds up the others", look, pause=0.2)
        self.wait_for("failing", failed)
        return failed

    def fail_on_the_first(self, value):
        """Sets a value that only the first server refuses, and returns that server."""
        self.hold()
        self.service.set(value)
        [first] = wait_for("a reload", self.reloading)
        first.refuse(value)
        self.let_go()
        assert self.wait_until_held_up() is first
        return first
