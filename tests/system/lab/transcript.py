"""Commands as a person types them into a terminal. With `-s`, a test prints their transcript."""

import contextlib
import os
import re
import select
import shlex
import subprocess
import termios

from .cluster import need, program, wait_for

CTRL_C = "\x03"


class Screen:
    """The terminal of one running command."""

    def __init__(self, process, keyboard):
        self._process, self._keyboard, self._printed = process, keyboard, b""

    @property
    def text(self):
        """What is shown now, without colours and without the lines that were overwritten."""
        # A terminal ends with an error.
        with contextlib.suppress(OSError):
            while select.select([self._keyboard], [], [], 0)[0]:
                if not (more := os.read(self._keyboard, 65536)):
                    break
                self._printed += more
        plain = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", self._printed.decode(errors="replace"))
        return "\n".join(line.rpartition("\r")[2] for line in re.split(r"\r*\n", plain))

    def shows(self, pattern):
        """Waits for a match, and returns it."""

        def look():
            has_ended = self._process.poll() is not None
            found = re.search(pattern, self.text)
            assert found or not has_ended, f"the command has ended without {pattern}"
            return found

        return wait_for(pattern, look)

    def press(self, keys):
        os.write(self._keyboard, keys.encode())

    def answer(self, question, line, hidden=False):
        self.shows(re.escape(question) + r"\Z")
        if hidden:
            # What is typed before the echo is off gets lost.
            wait_for("no echo", lambda: not termios.tcgetattr(self._keyboard)[3] & termios.ECHO)
        self.press(f"{line}\n")

    def end(self):
        """Waits for the exit status, and reads meanwhile so that the command can print."""
        wait_for("the command's end", lambda: (self.text, self._process.poll())[1] is not None)
        return self._process.returncode


class Terminal:
    """Runs `tiebeam` with these variables and no others. `who` stands before the prompt."""

    def __init__(self, variables, who=""):
        self.variables, self.who = {"TERM": "xterm", "NO_COLOR": "1"} | variables, who

    @contextlib.contextmanager
    def typing(self, line, status=0):
        """Yields the `Screen` of a command, which must then end with this status."""
        name, *words = shlex.split(line, comments=True)
        keyboard, terminal = os.openpty()
        termios.tcsetwinsize(terminal, (50, 160))
        argv = [need("setsid"), "--ctty", program(name), *words]
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
        with subprocess.Popen(argv, env=self.variables, **streams) as process:
            os.close(terminal)
            screen = Screen(process, keyboard)
            try:
                yield screen
                assert screen.end() == status
            finally:
                process.kill()
                print(f"{self.who}$ {line}\n{screen.text}".rstrip())
                os.close(keyboard)

    def __call__(self, line):
        """What a command shows that asks nothing, and ends well."""
        with self.typing(line) as screen:
            screen.end()
            return screen.text
