"""Runs the commands that a page of the manual shows, and compares their output.

A page marks a `console` block with `<!-- demo -->`, or with `<!-- demo: status 1 -->` if its
commands must fail. The smoke test imports this file, so it needs only the standard library.
"""

import contextlib
import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios
import time
from dataclasses import dataclass

from .folders import CHECKOUT

DEADLINE_S = 90
COLUMNS = 132
BLOCK = re.compile(r"<!-- demo(?:: status (\d+))? -->\n```console\n(.*?)```", re.S)
# The nodes of the demo have the ids 11 to 13. Versions such as 1.15.2 have more parts, and
# durations have a unit.
JOB_ID = re.compile(r"(?<![\d.])1[1-3]\.\d+(?!\d|\.\d| s\b)")
# These commands only read, and may show a busy machine's delays for a moment.
REPEATABLE = ("curl", "tiebeam status", "tiebeam devices", "tiebeam history", "tiebeam what-")
REPEATABLE += ("cat $TIEBEAM_ETC",)
# The numbers that these commands print are the same in each run.
PRINTING_VALUES = re.compile(r"\btiebeam config (get|env) ")


@dataclass
class Step:
    command: str
    output: str
    status: int


def steps(page, root=CHECKOUT):
    found = []
    for status, block in BLOCK.findall((root / f"daemon/docs/{page}.md").read_text()):
        for piece in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, _, output = piece.partition("\n")
            found.append(Step(command, output, int(status or 0)))
    return found


def shape(output):
    """An output without what differs from run to run: numbers, hashes, waits and line breaks."""
    output = re.sub(r"^waiting for servers .*", "", output, flags=re.M)
    output = re.sub(r"sha256:\w+|\{\".*…|^pending: .*| \(masters: [^)]*\)", "", output, flags=re.M)
    return " ".join(re.sub(r"\d+", "0", output).split())


def is_as_shown(step, output):
    if PRINTING_VALUES.search(step.command):
        return output.split() == step.output.split()
    return shape(output) == shape(step.output)


class Terminal:
    def __init__(self, folder, environment):
        self.folder = folder
        self.environment = environment

    def run(self, command):
        """Runs a command on a terminal. Returns its status and the text that stays there."""
        reader, terminal = pty.openpty()
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 50, COLUMNS, 0, 0))
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
        argv = ["timeout", "--foreground", str(DEADLINE_S), "sh", "-c", command]
        shell = subprocess.Popen(argv, env=self.environment, cwd=self.folder, **streams)
        os.close(terminal)
        printed = b""
        # Linux reports the end of a terminal as an error. A program that waits for an answer
        # outlasts its shell, and ends when the terminal is closed.
        with contextlib.suppress(OSError):
            while select.select([reader], [], [], DEADLINE_S + 5)[0]:
                if not (piece := os.read(reader, 65536)):
                    break
                printed += piece
        os.close(reader)
        return shell.wait(), printed.decode().replace("\r\n", "\n")

    def follow(self, page_steps):
        """Runs the steps, which must print what the page shows."""
        for _, difference in self.compare(page_steps):
            assert not difference, difference

    def compare(self, page_steps):
        """Runs the steps. Yields each with a description of how it differs, or with None."""
        assert page_steps
        real_ids = {}
        for step in page_steps:
            # An id is unknown if the step that shows it has failed.
            command = JOB_ID.sub(lambda id: real_ids.get(id[0], "UNKNOWN"), step.command)
            status, output = self._run_step(command, step)
            shown_ids, printed_ids = JOB_ID.findall(step.output), JOB_ID.findall(output)
            real_ids.update(zip(shown_ids, printed_ids, strict=False))
            is_same = (status, len(printed_ids)) == (step.status, len(shown_ids))
            if is_same and is_as_shown(step, output):
                yield step, None
            else:
                shown = f"The page has status {step.status}, and:\n{step.output}"
                yield step, f"$ {command}\n{output}It ended with {status}. {shown}"

    def _run_step(self, command, step):
        deadline = time.monotonic() + DEADLINE_S
        while True:
            status, output = self.run(command)
            is_final = not command.startswith(REPEATABLE) or time.monotonic() > deadline
            if is_final or is_as_shown(step, output):
                return status, output
            time.sleep(0.5)
