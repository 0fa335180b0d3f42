"""One node with the plug-in `shop`, whose jobs run until the test opens their gate."""

import contextlib
import fcntl
import itertools

from .cluster import wait_for
from .plugins import install, open_cluster

RESULT = """echo '{"merge": {"renumbered": true}}' >"$TIEBEAM_RESULT" """
_numbers = itertools.count()


class Gate:
    """A locked file. Those who wait for it use no CPU time."""

    def __init__(self, folder):
        self.path = folder / f"gate{next(_numbers)}"
        self.params = {"gate": str(self.path)}
        self._file = self.path.open("w")
        self.path.chmod(0o644)
        fcntl.flock(self._file, fcntl.LOCK_EX)

    def open(self):
        self._file.close()


@contextlib.contextmanager
def open_shop(folder, **options):
    """`shop_migrate` and `shop_patch` share a lock, and `shop_renumber` locks `app/shop`."""
    with open_cluster(folder, 1, **options) as cluster:
        job = {"groups": ["exausers", "exaadm"], "once": True, "timeout_s": 86_400}
        job |= {"params": [{"name": "gate", "about": "a file"}]}
        job |= {"script": 'echo at the gate; flock --shared 3 3<"$1"'}
        jobs = {
            "report": job,
            "migrate": job | {"kind": "act", "locks": ["tables"]},
            "patch": job | {"kind": "act", "locks": ["tables"], "timeout_s": 600},
            "renumber": job | {"kind": "modify", "script": f"{job['script']}; {RESULT}"},
        }
        install(cluster, "shop", **{k: v | {"run": [k, "{gate}"]} for k, v in jobs.items()})
        yield cluster


def wait_at_gate(cluster, job):
    wait_for(f"{job} runs", lambda: "at the gate" in str(cluster.client.info(job).get("live")))
    return job


def hold(cluster, gate, name="shop_migrate", client=None):
    """Returns the id of a job whose program waits at the gate."""
    return wait_at_gate(cluster, (client or cluster.client).start(name, gate.params))
