"""A template of one test, which reads `app/NAME` and writes `NAME.conf` on each node."""

import contextlib

from .cluster import Cluster, wait_for
from .databases import shared_folder
from .nginx import allow_templates

# The `timeout_s` of a template whose command a test holds up. On a busy machine, the test's steps
# can take longer than the default of 60 s.
HELD_TIMEOUT_S = 600


@contextlib.contextmanager
def open_cluster(size, *programs, settings=None):
    """Other users than root can reach the nodes' files."""
    with shared_folder() as folder:
        cluster = Cluster(folder, size, settings)
        for node in cluster.nodes:
            allow_templates(node, *programs)
            node.settings["exec.users"] = "root,postgres"
        with cluster:
            yield cluster


def shell(script):
    return ["/bin/sh", "-c", script]


@contextlib.contextmanager
def holding(gate):
    """The file `gate` exists inside the `with`. No command waits for it after a failed test."""
    gate.touch()
    try:
        yield
    finally:
        gate.unlink()


class Template:
    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        self.base = f"{cluster.folder}/{{node}}/etc/{name}"
        self.change("one")

    def spec(self, text=None, file=None, endings=("conf",), **more):
        """Its `reload` copies all `NAME.*conf` to `NAME.loaded`."""
        file = {"text": text or f"{{{{ app.{self.name} }}}}"} | (file or {})
        return {
            "name": self.name,
            "reads": [f"app/{self.name}"],
            "files": {f"{self.base}.{ending}": file for ending in endings},
            "reload": shell(f"cat {self.base}.*conf >{self.base}.loaded; true"),
        } | more

    def set(self, *args, confirm_within_s=None, dry_run=False, **more):
        options = {"confirm_within_s": confirm_within_s, "dry_run": dry_run}
        return self.cluster.client.exec("template_set", self.spec(*args, **more), **options)

    def install(self, *args, **more):
        change = self.set(*args, **more)
        self.wait(change).check()
        return change

    def change(self, value, **options):
        return self.cluster.client.config_set(f"app/{self.name}", value, **options)

    def wait(self, change):
        return self.cluster.exec("template_wait", job_id=change.job_id)

    def revert(self, change):
        return self.wait(self.cluster.exec("config_revert", job_id=change.job_id).check())

    def apply(self, **params):
        return self.cluster.exec("template_apply", name=self.name, **params)

    def row(self):
        return next(row for row in self.cluster.output("template_list") if row["name"] == self.name)

    def path(self, node=11, ending="conf"):
        return self.cluster.node(node).folder / f"etc/{self.name}.{ending}"

    def text(self, node=11, ending="conf"):
        with contextlib.suppress(FileNotFoundError):
            return self.path(node, ending).read_text()
        return None

    def texts(self, ending="conf"):
        return [self.text(node.id, ending) for node in self.cluster.nodes]

    def wait_until_loaded(self, text):
        nodes = [node.id for node in self.cluster.nodes if node.running]
        wait_for(f"{text} is loaded", lambda: {self.text(n, "loaded") for n in nodes} == {text})
