"""The example runbook, installed by the manual's commands, with two servers behind OpenSSH."""

import contextlib
import importlib.util
import os
import re
import shlex
import shutil

from .cluster import PATIENCE, program, wait_for
from .neighbour import prepared, printed_by
from .plugins import EXAMPLES, open_cluster
from .sshd import open_sshd, write_script

CHECKOUT = EXAMPLES.parents[1]
HOSTS = ["web1", "web2"]
PIP = "pip install --target web ./client/python"
# The client, and what its synchronous calls import.
PACKAGES = ["tiebeam", "httpx", "httpcore", "h11", "idna", "certifi"]
STEP = """cd "${0%/*}/state"
echo "$*" >>steps
while [ -e "hold $*" ]; do sleep 0.1; done
[ ! -e "fail $*" ]"""


class Web:
    """A step is named by its arguments, such as `web1 upgrade 2.10`."""

    def __init__(self, cluster, sshd, with_pip):
        self.cluster = cluster
        self.script, self.state = sshd.programs / "step", sshd.programs / "state"
        write_script(self.script, STEP)
        self.reset()
        cluster.output("credential_set", sshd.credential, name="web")
        for host in HOSTS:
            ssh = sshd.access | {"credential": "web"}
            cluster.output("device_set", devices=host, address=sshd.host, ssh=ssh)
        cluster.output("device_trust", devices=HOSTS)
        for name in "drain", "verify", "downgrade", "enable":
            self.define(name)
        self.define("upgrade", "{param:version}", params=[{"name": "version"}])
        self._install(with_pip)
        self.ann, self.kim = cluster.user("ann", "webops"), cluster.user("kim", "webops")

    def define(self, name, *arguments, **fields):
        argv = [str(self.script), "{name}", name, *arguments]
        fields |= {"on": "device", "acts": True, "argv": argv}
        self.cluster.output("device_define", {"what": "program", "name": name, "as": fields})

    def _install(self, with_pip):
        cluster = self.cluster
        manual = (CHECKOUT / "daemon/docs/runbooks.md").read_text()
        block = re.search(r"# Install the example.*?```sh\n(.*?)```", manual, re.S)[1]
        urls = ", ".join(node.url for node in cluster.nodes)
        block, replaced = re.subn(r"\[https://.*?\]", f"[{urls}]", block)
        assert replaced == 1
        if not with_pip:
            assert PIP in block
            folders = [os.path.dirname(importlib.util.find_spec(it).origin) for it in PACKAGES]
            block = block.replace(PIP, shlex.join(["cp", "-r", *folders, "web"]))
        for name in "etc", "client":
            (cluster.folder / name).symlink_to(CHECKOUT / name)
        shutil.copy(cluster.ca_file, cluster.folder)
        variables = cluster.cli_environment() | {
            "PATH": f"{program('tiebeam').parent}:{os.environ['PATH']}",
            "TMPDIR": str(cluster.folder),
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(prepared("client-venv") / "wheels"),
        }
        options = {"cwd": cluster.folder, "env": variables, "timeout": 4 * PATIENCE}
        printed_by("bash", "-eo", "pipefail", "-c", block, **options)
        for name in "etc", "client":
            (cluster.folder / name).unlink()

    def reset(self):
        shutil.rmtree(self.state, ignore_errors=True)
        self.state.mkdir()
        (self.state / "steps").touch()

    def steps(self):
        """The steps that have begun."""
        return (self.state / "steps").read_text().splitlines()

    def start(self, client, **params):
        return client.start("web_upgrade", {"hosts": HOSTS, "version": "2.10"} | params)

    def run(self, client, **params):
        return self.cluster.result(self.start(client, **params))

    def step_job(self, job):
        """The record of the newest step of the run that this job has begun."""
        history = self.cluster.client.job_history
        return wait_for("a step", lambda: next(history(user="webrun", text=f"run {job}-"), None))

    def name_of(self, job):
        return re.search(r"run (\S+),", self.step_job(job)["reason"])[1]

    @contextlib.contextmanager
    def _marked(self, name):
        (self.state / name).touch()
        try:
            yield
        finally:
            (self.state / name).unlink()

    def failing(self, step):
        return self._marked(f"fail {step}")

    @contextlib.contextmanager
    def held_at(self, step):
        """Yields the job of a new run by Ann, which stays in this step until the block ends."""
        (self.state / "steps").write_text("")
        with self._marked(f"hold {step}"):
            job = self.start(self.ann)
            wait_for(step, lambda: step in self.steps())
            yield job


@contextlib.contextmanager
def open_web(folder, size, with_pip=True):
    """Without pip, which takes seconds, the plug-in gets copies of the tests' own packages."""
    with open_cluster(folder, size) as cluster, open_sshd(folder) as sshd:
        yield Web(cluster, sshd, with_pip)
