"""Ansible's connection to a `Container`, whose leader's process id is the variable `leader`."""

import subprocess
from pathlib import Path

from ansible.errors import AnsibleConnectionFailure
from ansible.plugins.connection import ConnectionBase

DOCUMENTATION = """
name: nsenter
short_description: Enter a container
options:
  leader: {description: "A process in it, or 0 if it is down.", type: int, vars: [{name: leader}]}
"""
SECONDS_MAX = 600


class Connection(ConnectionBase):
    transport = "nsenter"
    has_pipelining = True

    def _connect(self):
        if not self.get_option("leader"):
            raise AnsibleConnectionFailure("the machine is down")
        return self

    def is_pipelining_enabled(self, wrap_async=False):
        return True

    def exec_command(self, cmd, in_data=None, sudoable=True):
        self._connect()
        argv = ["nsenter", "--target", str(self.get_option("leader")), "--all", "sh", "-c", cmd]
        inside = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}
        options = {"env": inside, "capture_output": True, "timeout": SECONDS_MAX}
        ended = subprocess.run(argv, input=in_data or b"", **options)
        return ended.returncode, ended.stdout, ended.stderr

    def put_file(self, in_path, out_path):
        assert self.exec_command(f"cat > '{out_path}'", Path(in_path).read_bytes())[0] == 0

    def fetch_file(self, in_path, out_path):
        raise NotImplementedError

    def close(self):
        pass
