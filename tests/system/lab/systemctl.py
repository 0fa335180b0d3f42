"""A stand-in for `systemctl`, so that the services' jobs touch no unit of this machine."""

from .cluster import need

UNIT = "tiebeam-test-none"
SCRIPT = """#!/bin/sh
echo "$1" >>{calls}
while [ -e {gate} ]; do sleep 0.05; done
[ "$1" != show ] || printf '%s\\n' LoadState=loaded ActiveState=active SubState=running NRestarts=0
"""


class Systemctl:
    """Counts from the node's next start. Each call waits while the file `gate` exists."""

    def __init__(self, node):
        self.gate, self._calls = node.folder / "systemctl.gate", node.folder / "systemctl.calls"
        self._calls.touch()
        script = node.folder / "systemctl"
        script.write_text(SCRIPT.format(calls=self._calls, gate=self.gate))
        script.chmod(0o755)
        # Commands do not get the daemon's PATH.
        mount = f'mount --bind {script} {need("systemctl")}; exec "$@"'
        node.launcher = [need("unshare"), "--mount", "sh", "-ec", mount, "sh"]

    def verbs(self):
        return self._calls.read_text().split()
