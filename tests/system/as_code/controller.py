"""A machine that runs Ansible, with the collection `tiebeam.cluster`."""

import re
import shutil
import subprocess

from lab.cluster import PATIENCE, need
from lab.folders import CHECKOUT

COLLECTION = CHECKOUT / "client/ansible"


def readme_blocks():
    return re.findall(r"```yaml\n(.*?)```", (COLLECTION / "README.md").read_text(), re.S)


def changed(printed):
    """The number of changed tasks, by host."""
    return {
        host: int(n) for host, n in re.findall(r"^(\S+) +: ok=\d+ +changed=(\d+)", printed, re.M)
    }


class Controller:
    def __init__(self, folder, variables):
        self.folder = folder
        self.environment = variables | {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(folder),
            "LC_ALL": "C.UTF-8",
            "PYTHONPATH": str(CHECKOUT / "client/python/src"),
            "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED": "true",
        }
        # Ansible would look for results 1,000 times a second.
        (folder / "ansible.cfg").write_text("[defaults]\ninternal_poll_interval = 0.02\n")

    def copy_collection(self):
        """This costs less than `ansible-galaxy`."""
        place = self.folder / ".ansible/collections/ansible_collections/tiebeam/cluster"
        shutil.copytree(COLLECTION, place)

    def run(self, name, *arguments, status=0, timeout=2 * PATIENCE):
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": timeout}
        options |= {"cwd": self.folder, "env": self.environment, "text": True}
        ended = subprocess.run([need(name), *arguments], input="", **options)
        assert ended.returncode == status, ended.stdout[-6000:]
        return ended.stdout
