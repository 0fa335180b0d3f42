"""Records the calls to one path, and checks that they are linearizable.

The simulation's checker has to search for an order. Here each answer has the path's revision, and
no value is written twice. So only one order can be right, and the check compares it with the clock.
"""

import bisect
import http.client
import itertools
import json
import math
import time
from collections import defaultdict
from dataclasses import dataclass, replace

from tiebeam import JobResult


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
        self.answers = []
        self._values = itertools.count()
        self._idle_lines = defaultdict(list)

    def _post(self, node, body):
        """The body of a 200, or None. It reuses connections, because handshakes are costly."""
        idle = self._idle_lines[node]
        try:
            line = idle.pop()
        except IndexError:
            line = self.service.connect(node)
        try:
            line.http.request("POST", "/", body, line.headers)
            answer = line.http.getresponse()
            content = answer.read()
        except (OSError, http.client.HTTPException):
            line.http.close()
            return None
        idle.append(line)
        return content if answer.status == 200 else None

    def _results(self, node, method, params_of_each):
        """Sends one batch. Returns the results that came, by the position of their call."""
        call = {"jsonrpc": "2.0", "method": method}
        calls = [call | {"id": at, "params": params} for at, params in enumerate(params_of_each)]
        body = json.loads(self._post(node, json.dumps(calls if calls[1:] else calls[0])) or "[]")
        replies = body if isinstance(body, list) else [body]
        return {reply["id"]: reply["result"] for reply in replies if "result" in reply}

    def write(self, node, count=1):
        """Makes `count` writes at once. Returns whether the node has acknowledged any."""
        began, path = time.monotonic(), self.service.path
        calls = [Call("write", next(self._values), began, node=node.name) for _ in range(count)]
        self.calls += calls
        jobs = [("config_set", {"params": {"path": path, "value": call.value}}) for call in calls]
        for at, result in self._results(node, "job_exec", jobs).items():
            if (answer := JobResult.from_wire(result)).ok:
                assert answer.revision, f"{calls[at]} has changed nothing"
                calls[at].ended, calls[at].revision = time.monotonic(), answer.revision
                self.answers.append(answer)
        return any(call.revision for call in calls)

    def read(self, node, **query):
        """Returns the answer, if the node has given one."""
        began = time.monotonic()
        if answer := self._results(node, "values", [[{"paths": [self.service.path]} | query]]).get(
            0
        ):
            entry, ended = answer["paths"][self.service.path], time.monotonic()
            value, revision = entry.get("value"), entry["revision"]
            self.calls.append(Call("read", value, began, ended, revision, node.name))
        return answer
