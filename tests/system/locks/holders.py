"""Users who may take locks, and running processes of `tiebeam lock`."""

import contextlib
import os
import secrets
import shlex
import subprocess
from pathlib import Path

from lab.cluster import PATIENCE, program, wait_for
from lab.watchers import metrics
from teams.company import Person, issue

NOT_FREE, LOST = 75, 76
SHORTEST_TTL = 10
# Holds the lock until its standard input ends.
HOLD = 'echo "fence $TIEBEAM_FENCE"; cat'


def new_name():
    return f"report-{secrets.token_hex(4)}"


def locker(cluster, path="app/locks"):
    """A new user with a token, whose only permit is `permit`."""
    person = Person(cluster)
    person.permit = issue(cluster, person.username, "lock", paths=[path])
    return person


def variables(person):
    return person.shell.variables | {"PATH": os.environ["PATH"]}


def lock(person, line, status=0, stdin=""):
    """Both outputs of `tiebeam lock` with these words, which must end with this status."""
    argv = [program("tiebeam"), "lock", *shlex.split(line)]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": PATIENCE}
    ended = subprocess.run(argv, input=stdin, env=variables(person), text=True, **options)
    assert ended.returncode == status, ended.stdout
    return ended.stdout


def next_fence(person, name):
    """Waits for the lock, and releases it at once."""
    return int(lock(person, f"{name} -- printenv TIEBEAM_FENCE"))


def abandon(client, name):
    """Takes a lock for the shortest TTL, and never renews it. Returns the fence."""
    request = {"name": name, "id": secrets.token_hex(16), "ttl_s": SHORTEST_TTL, "holders": 1}
    return client.call("lease_acquire", [request])["fence"]


def outlast_the_shortest_ttl(client):
    """Returns when the master has ended a lock that is younger than this call."""
    name = new_name()
    abandon(client, name)
    with client.lock(name, wait=PATIENCE):
        pass


def holders(client, name):
    return [row for row in client.exec("lock_holders", volatile=True).output if row["name"] == name]


def wait_for_waiters(cluster, count):
    master = cluster.master()
    wait_for(f"{count} waiters", lambda: metrics(cluster, master)["lock_waiters"] == count)


def is_alive(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


class Holder:
    """`tiebeam lock` with a script of the shell. The end of a `with` kills it."""

    def __init__(self, person, line, script=HOLD):
        self._output = person.cluster.folder / f"holder-{secrets.token_hex(4)}"
        argv = [program("tiebeam"), "lock", *shlex.split(line), "--", "sh", "-c", script]
        with self._output.open("w") as output:
            streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
            # Without a terminal, it passes on every signal.
            options = {"env": variables(person), "start_new_session": True}
            self.process = subprocess.Popen(argv, **streams, **options)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait(PATIENCE)
        self.process.stdin.close()

    @property
    def printed(self):
        return self._output.read_text()

    def said(self, word):
        """Waits for a line that begins with this word, and returns its other words."""

        def look():
            has_ended = self.process.poll() is not None
            lines = map(str.split, self.printed.rpartition("\n")[0].splitlines())
            found = next((line for line in lines if line[:1] == [word]), None)
            assert found or not has_ended, f"it has ended without {word}: {self.printed}"
            return found

        return wait_for(f"a line with {word}", look, pause=0.02)[1:]

    def fence(self):
        """Waits until the script runs."""
        return int(self.said("fence")[0])

    def ends_with(self, status):
        assert self.process.wait(PATIENCE) == status, self.printed

    def finish(self):
        """Lets the script end. It must have had the lock until then."""
        self.process.stdin.close()
        self.ends_with(0)
