"""A server whose program is started by `tiebeam config env`."""

import subprocess

from lab.cluster import PATIENCE, program
from lab.render import Server

PRINT_VARIABLES = ("env", "-0")


class Application(Server):
    def __init__(self, service, folder):
        super().__init__(service, folder)
        self.paths = [service.path]
        self.cache = folder / "values"
        # What the last run wrote to stderr.
        self.said = ""

    def command_line(self, *flags, command=PRINT_VARIABLES):
        return [program("tiebeam"), "config", "env", *self.paths, *flags, "--", *command]

    def run(self, *flags, command=PRINT_VARIABLES, **variables):
        argv = self.command_line(*flags, command=command)
        options = {"input": "", "capture_output": True, "text": True, "timeout": PATIENCE}
        ended = subprocess.run(argv, env=self.environment | variables, umask=0, **options)
        self.said = ended.stderr
        return ended

    def start(self, *flags, **variables):
        """The program's variables, without those that every run has."""
        ended = self.run(*flags, **variables)
        assert ended.returncode == 0, ended.stderr
        pairs = (pair.split("=", 1) for pair in ended.stdout.split("\0")[:-1])
        return {name: text for name, text in pairs if name not in self.environment}

    def refusal(self, *flags, status=1, **variables):
        """The error of a run that must not start the program."""
        ended = self.run(*flags, **variables)
        assert (ended.returncode, ended.stdout) == (status, ""), ended.stderr
        return ended.stderr
