"""The renderer's process without a cluster. The test decides how each of its commands ends."""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess

from .cluster import PATIENCE, program

COMMANDS = ("check", "reload", "verify")
# The answer comes from a pipe in the working directory, so all templates have the same `reload`.
ASK = 'echo "?$0"; read status <answers; exit $status'


def request_for(state, name, paths, value, **more):
    """Asks to write the value into each file. With `server`, it is from `tiebeam render`."""
    owner = {"uid": os.geteuid(), "gid": os.getegid()}
    shell = {"program": "/bin/sh", "search": "/bin"}
    return {
        "step": "install",
        "force": False,
        "files": [{"path": str(path), "text": "{{ value }}"} | owner for path in paths],
        "values": {"value": value},
        "masked_values": {"value": value},
        **{command: shell | {"argv": ["sh", "-c", ASK, command]} for command in COMMANDS},
        "peers": {"addresses": [], "needed": 0},
        "record_folder": str(state / "templates" / name),
        "replaced_folder": str(state / "replaced-files"),
        "revision": 1,
        "is_standalone": "server" in more,
    } | more


class Step:
    """One process, which runs inside a `with`, in the new directory `folder`."""

    def __init__(self, folder, request, crash_at=None):
        folder.mkdir()
        os.mkfifo(folder / "answers")
        self._answers = (folder / "answers").open("r+b", buffering=0)
        self._socket, other_end = socket.socketpair()
        argv = [program("tiebeamd"), "render"]
        if request["is_standalone"]:
            argv = [program("tiebeam"), "render", "--step"]
        options = {"cwd": folder, "env": {"TIEBEAM_CRASH_AT": f"render.{crash_at}"}, "bufsize": 0}
        with other_end:
            self._process = subprocess.Popen(
                argv, stdin=other_end, stdout=subprocess.PIPE, **options
            )
        self._socket.sendall(json.dumps(request).encode())
        self._socket.shutdown(socket.SHUT_WR)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._process, self._socket, self._answers:
            self._process.kill()
            # A command that is left ends with this answer, and then closes the output.
            self._answers.write(b"1\n")
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.communicate(timeout=PATIENCE)

    def speaks_within(self, seconds):
        return bool(select.select([self._process.stdout], [], [], seconds)[0])

    def finish(self, passes):
        """Calls `passes(command)` for each command. Returns the report, or None after a kill."""
        last = None
        while True:
            assert self.speaks_within(PATIENCE / 2), "the step hangs"
            if not (line := self._process.stdout.readline().decode()):
                break
            if line.startswith("?"):
                self._answers.write(b"0\n" if passes(line[1:].strip()) else b"1\n")
            last = line
        if self._process.wait(PATIENCE) == -signal.SIGKILL:
            return None
        return json.loads(self._socket.recv(1 << 16) or last)
