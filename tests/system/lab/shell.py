"""The command line as a person sees it, and as a script does."""

import contextlib
import os
import pty
import select
import shlex
import subprocess
import termios

from .cluster import PATIENCE, program


class Shell:
    """Runs `tiebeam` with these variables and no others."""

    def __init__(self, variables, terminal=False):
        self.variables = {"TERM": "xterm", "NO_COLOR": "1"} | variables
        self.terminal = terminal
        # The bytes of the last command, with the lines that were overwritten.
        self.printed = b""

    def __call__(self, line, status=0, typed=None, **variables):
        """Both outputs of a command that must end with this status.

        With `typed`, somebody sits at a keyboard and answers that. It is not among the outputs.
        """
        if typed is None:
            return self._run(line, status, subprocess.DEVNULL, variables)
        keyboard, stdin = pty.openpty()
        try:
            os.write(keyboard, typed.encode())
            return self._run(line, status, stdin, variables)
        finally:
            os.close(keyboard)
            os.close(stdin)

    def _run(self, line, status, stdin, variables):
        reading, writing = pty.openpty() if self.terminal else os.pipe()
        if self.terminal:
            termios.tcsetwinsize(writing, (50, 160))
        argv = [program("tiebeam"), *shlex.split(line)]
        streams = {"stdin": stdin, "stdout": writing, "stderr": writing}
        process = subprocess.Popen(argv, env=self.variables | variables, **streams)
        os.close(writing)
        printed = b""
        try:
            # A terminal ends with an error where a pipe ends with nothing.
            with contextlib.suppress(OSError):
                while True:
                    assert select.select([reading], [], [], PATIENCE)[0], f"{line} hangs: {printed}"
                    if not (more := os.read(reading, 65536)):
                        break
                    printed += more
            assert process.wait(PATIENCE) == status, printed.decode()
        finally:
            process.kill()
            os.close(reading)
        self.printed = printed
        # A slow job has a line of progress, which is overwritten.
        lines = printed.decode().replace("\r\n", "\n").split("\n")
        lines = [line.rpartition("\r")[2] for line in lines]
        return "\n".join(lines).replace("\x1b[K", "").replace("\x1b[2K", "")
