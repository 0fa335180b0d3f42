"""Records the calls to one path, and checks that they are linearizable.

The simulation's checker has to search for an order. Here each answer has the path's revision, and
no value is written twice. So only one order can be right, and the check compares it with the clock.
"""

import bisect
import contextlib
import http.client
import itertools
import json
import math
import time
from dataclasses import dataclass, replace

from lab.watchers import Watcher


@dataclass
class Call:
    """A write without an answer has no revision, and may take effect at any later time."""

    kind: str
    value: int
    began: float
    ended: float = math.inf
    revision: int | None = None
    node: str = ""


def violations(calls):
    reads = [call for call in calls if call.kind == "read"]
    seen = {read.value: read.revision for read in reads}
    writes = [
        replace(call, revision=call.revision or seen[call.value])
        for call in calls
        if call.kind == "write" and (call.revision or call.value in seen)
    ]
    values = {write.revision: write.value for write in writes}
    found = [
        f"{call} is not the value of its revision"
        for call in reads + writes
        if values.get(call.revision) != call.value
    ]

    def place(call):
        return call.revision, call.kind == "read"

    by_end = sorted(reads + writes, key=lambda call: call.ended)
    newest = list(itertools.accumulate(by_end, lambda *both: max(both, key=place)))
    for call in by_end:
        earlier = bisect.bisect_left(by_end, call.began, key=lambda call: call.ended)
        if earlier and place(call) < place(newest[earlier - 1]):
            found.append(f"{call} is older than {newest[earlier - 1]}")
    return found


class Register:
    """Each call goes to one node, and is neither repeated nor redirected."""

    def __init__(self, service):
        self.service = service
        self.calls = []
        self._values = itertools.count()

    def _result(self, node, method, *params):
        line = Watcher(self.service, node)
        with contextlib.closing(line.http), contextlib.suppress(OSError, http.client.HTTPException):
            answer = line.send(method, *params).http.getresponse()
            if answer.status == 200:
                return json.load(answer).get("result")
        return None

    def write(self, node):
        """Returns whether the node has acknowledged it."""
        call = Call("write", next(self._values), time.monotonic(), node=node.name)
        self.calls.append(call)
        params = {"path": self.service.path, "value": call.value}
        result = self._result(node, "job_exec", "config_set", {"params": params})
        if result and result["result_name"] == "OK":
            call.ended, call.revision = time.monotonic(), result["result_revision"]
        return call.revision is not None

    def read(self, node, **query):
        """Returns the answer, if the node has given one."""
        began = time.monotonic()
        if answer := self._result(node, "values", {"paths": [self.service.path]} | query):
            entry, ended = answer["paths"][self.service.path], time.monotonic()
            value, revision = entry.get("value"), entry["revision"]
            self.calls.append(Call("read", value, began, ended, revision, node.name))
        return answer
