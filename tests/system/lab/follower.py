"""A `tiebeam` whose output is read while it runs, from a pipe or a terminal."""

import contextlib
import os
import select
import subprocess
import termios

from .cluster import PATIENCE, program


class Follower:
    def __init__(self, process, reader):
        self.process = process
        self._reader = reader
        self._printed = b""

    def until(self, words=None):
        """All that was printed, once it holds these words or else once the program has ended."""
        while not words or words.encode() not in self._printed:
            assert select.select([self._reader], [], [], PATIENCE)[0], self._printed
            piece = b""
            # A terminal ends with an error.
            with contextlib.suppress(OSError):
                piece = os.read(self._reader, 65536)
            if not piece:
                assert not words, self._printed
                break
            self._printed += piece
        return self._printed.decode(errors="replace")


@contextlib.contextmanager
def following(cluster, *arguments, terminal=False):
    reader, writer = os.openpty() if terminal else os.pipe()
    if terminal:
        termios.tcsetwinsize(writer, (50, 200))
    environment = cluster.cli_environment() | {"TERM": "xterm", "NO_COLOR": "1"}
    streams = {"stdin": subprocess.DEVNULL, "stdout": writer, "stderr": writer}
    with subprocess.Popen([program("tiebeam"), *arguments], env=environment, **streams) as process:
        os.close(writer)
        try:
            yield Follower(process, reader)
        finally:
            process.kill()
            os.close(reader)
