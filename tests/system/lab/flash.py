"""One `firmware_flash`, from version 1.0 to 2.0, on a machine of its own."""

import functools
import json
import time
import zlib

from tiebeam import ResultCode

from .bmcs import Script
from .cluster import PATIENCE

# More than the buffers of a connection hold.
LARGE = 12 << 20
OUTCOMES = {
    "updated": ResultCode.OK,
    "already": ResultCode.OK,
    "declined": ResultCode.DECLINED,
    "failed": ResultCode.FAILED,
    "unknown": ResultCode.INDETERMINATE,
}


@functools.cache
def _image(site, target, fields):
    """Each image fits a model of its own, so that none is known already."""
    model = f"M{zlib.crc32((target + fields).encode())}"
    return site.image(target, model=model, **{"version": "2.0"} | json.loads(fields)), model


class Flash:
    """`image`, `device` and `machine` hold fields of each. Other keywords make the `Script`."""

    def __init__(self, site, target="PSU", image=None, device=None, machine=None, **script):
        self.cluster = site.cluster
        self.target = target
        self.image, model = _image(site, target, json.dumps(image or {}))
        shape = {"model": model, "targets": {target: "1.0", "Fan": "1.0"}} | (machine or {})
        self.bmc = site.machine(device=device, script=Script(**script), **shape)
        self.host = self.bmc.host
        self.device = self.bmc.name
        self.job = None
        self.cluster.output("device_hold", devices=self.device, why="new firmware")

    def start(self, **params):
        call = {"device": self.device, "target": self.target, "image": self.image}
        self.job = self.cluster.start("firmware_flash", call | {"no_way_back": True} | params)
        return self

    def start_until(self, point, **params):
        """Starts the job, and returns the gate at which the BMC then stands."""
        gate = self.bmc.gate(point)
        self.start(**params)
        self.wait_at(gate)
        return gate

    def wait_at(self, gate):
        for _ in range(PATIENCE):
            if gate.reached.wait(1):
                return
            assert self.running, f"{gate.name}: {self.cluster.result(self.job)}"
        gate.wait()

    @property
    def running(self):
        return not self.cluster.client.finished(self.job)

    def goes_on(self, looks):
        """Asserts that the job looks so many more times without an end."""
        goal = self.bmc.count["polls"] + looks
        until = time.monotonic() + PATIENCE
        while self.bmc.count["polls"] < goal:
            assert not self.cluster.client.wait(self.job, 0.2), self.cluster.result(self.job)
            assert time.monotonic() < until, f"{looks} more polls: not within {PATIENCE} s"

    def ends(self, word, writes, saying="", limit=PATIENCE):
        """Asserts how the job ends, and returns its output."""
        result = self.cluster.result(self.job, limit)
        story = f"{result} {result.output} {self.bmc}"
        assert result.code == OUTCOMES[word], story
        assert word == "declined" or result.output["result"] == word, story
        assert len(self.bmc.writes) == writes, story
        assert saying in result.description, story
        return result.output
