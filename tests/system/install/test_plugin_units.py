"""The isolation of plug-ins under both of the package's systemd units, on an empty Debian."""

import contextlib
import json

import pytest

from lab.container import NODE_SETTINGS, Container
from lab.plugins import write_plugin

# The test may have to wait for debootstrap.
pytestmark = pytest.mark.timeout(1800)

DATA = "/var/lib/tiebeam"
SETTINGS = "exec: {enabled: true, plugins: [spy]}\n" + NODE_SETTINGS
ATTEMPTS = {
    "read-own-folder": "cat plugin.yaml",
    "write-home": "touch $HOME/x $TMPDIR/x && chmod 500 $HOME",
    "read-keys": f"cat {DATA}/keys/ca.crt",
    "read-daemon": "cat /proc/$1/environ",
    "signal-daemon": "kill -0 $1",
    "write-tmp": "touch /tmp/x",
    "write-own-folder": "touch x",
}


def can_scope_signals(machine):
    major, minor = machine.run("uname -r").split(".")[:2]
    return (int(major), int(minor)) >= (6, 12)


def test_a_plugin_is_confined_under_both_units(shared):
    tries = (f"({line}) >/dev/null 2>&1 && echo {name}" for name, line in ATTEMPTS.items())
    job = {"script": "\n".join([*tries, "id -un"]), "run": ["all", "{pid}"], "once": True}
    write_plugin(
        shared, "spy", all=job | {"params": [{"name": "pid", "type": "int", "about": "p"}]}
    )
    with contextlib.ExitStack() as stack:
        machine = Container(stack, shared)
        machine.run("apt-get install --yes /mnt/1/*.deb")
        place = f"--data {DATA} --node-id 11 --name n11 --listen 127.0.0.11:20003"
        machine.run(f"tiebeamd init {place} --cluster prod")
        machine.run(f"echo '{SETTINGS}' >> {DATA}/tiebeamd.yaml")
        for unit, user in [("tiebeamd", "nobody"), ("tiebeamd-unprivileged", "tiebeam")]:
            machine.run(f"systemctl start {unit}; tiebeam plugin add /mnt/spy")
            pid = machine.run(f"systemctl show --value -p MainPID {unit}")
            done = json.loads(machine.run(f"tiebeam --json exec spy_all pid: {pid}")).split()
            print(unit, done)
            assert machine.run("ls /var/cache/tiebeam/plugins/runs") == ""
            signals = [] if user == "nobody" or can_scope_signals(machine) else ["signal-daemon"]
            assert done == ["read-own-folder", "write-home", *signals, user]
        machine.run("tiebeam plugin check /usr/share/tiebeam/plugins/disk")
