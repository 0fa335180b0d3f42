"""What a BMC does with one update request, from the fetch until the version runs."""

import asyncio
import functools
import hashlib
import json
import uuid
from dataclasses import dataclass

from . import wire


@dataclass
class Script:
    """How an update differs from a good one."""

    # Where the answer names the task: "location", "body", "nowhere"; "none" if there is no task.
    task: str = "location"
    # The BMC needs only so many bytes of the file, and asks for that range.
    only_first: int | None = None
    # The task's state and percentage until the image is written.
    state: str = "Running"
    percent: int = 40
    write_s: float = 0
    # The words with which the task ends badly, and its state then. The old version stays.
    fails: str | None = None
    failed_state: str = "Exception"
    # The words of a 400, with which the request is answered once the whole file is fetched.
    rejects: str | None = None
    # The task stays open and asks for a restart, during which the image is written.
    pending: bool = False
    # The task vanishes when the writing begins.
    forgets: bool = False
    # What comes to run, and where, whatever the image says.
    version: str | None = None
    target: str | None = None
    # The restart that the version needs, whatever the image says: none, bmc, host or cold.
    restart: str | None = None
    restarts_itself: bool = False
    # What the BMC has after its restart with this image.
    new_key: bool = False
    new_certificate: bool = False
    new_password: str | None = None


def image_bytes(target, version, restart="none", size=2000, **more):
    """A file for the item with this id. No two are equal, and a BMC notices any damage."""
    head = {"target": target, "version": version, "restart": restart, "salt": uuid.uuid4().hex}
    body = (json.dumps(head | more) + "\n").encode().ljust(size - 32, b"\xff")
    return body + hashlib.sha256(body).digest()


class Update:
    """A maker's subclass replaces the steps in which that BMC differs."""

    def __init__(self, bmc, request):
        self.bmc = bmc
        self.request = request
        self.script = bmc.script
        # One of fetching, writing, staged, done and failed.
        self.stage = "fetching"
        self.target = self.version = self.restart = None
        self.file = None
        self.task = self._new_task()
        self.work = bmc.farm.spawn(self._run())

    def _new_task(self):
        return {} if self.script.task == "none" else self.bmc.add_task(self.script.state)

    @property
    def under_way(self):
        return self.stage not in ("done", "failed")

    def concerns(self, host):
        others = tuple(f"{each.id}." for each in self.bmc.hosts if each is not host)
        return self.restart in ("host", "cold") and not self.target.startswith(others)

    def _say(self, state, words, status="OK", code="Update.1.0.UpdateInProgress"):
        message = {"Message": words, "MessageId": code, "Severity": status}
        messages = [*self.task.get("Messages", []), message]
        self.task.update(TaskState=state, TaskStatus=status, Messages=messages)

    def fail(self, words):
        self.stage = "failed"
        self._say(self.script.failed_state, words, "Critical", "Update.1.0.ApplyFailed")
        self.work.cancel()

    async def _fetch(self):
        await self.bmc.passes("fetch")
        status, body, only_first = 200, self.request.get("UpdateFile"), self.script.only_first
        if url := self.request.get("ImageURI"):
            stand_still = functools.partial(self.bmc.passes, "transfer")
            try:
                status, body = await wire.fetch(url, stand_still, only_first)
            except wire.BROKEN:
                status, body = "broken", b""
            self.bmc.fetches.append(status)
        self.file = body
        body = self._unpack(body)
        is_whole = status == 200 and hashlib.sha256(body[:-32]).digest() == body[-32:]
        if not (status == 206 if only_first else is_whole):
            return None
        return json.loads(body.partition(b"\n")[0])

    def _unpack(self, file):
        return file

    def _target_of(self, image):
        items = (path for path in self.request.get("Targets", []) if "/Managers/" not in path)
        named = [path.rpartition("/")[2] for path in items]
        return named[0] if named else image["target"]

    async def _run(self):
        if not (image := await self._fetch()):
            self.fail("Unable to transfer the image.")
            return
        target = self._target_of(image)
        self.script = script = self.bmc.scripts.get(target, self.script)
        self.target = script.target or target
        self.version = script.version or image["version"]
        self.restart = script.restart or image["restart"]
        if self.target not in self.bmc.items:
            self.fail("The image is for no part of this machine.")
        elif script.rejects:
            self.fail(script.rejects)
        elif script.pending:
            self.stage = "staged"
            words = "Awaiting a restart of the system to apply the image."
            self._say("Pending", words, code="Update.1.0.AwaitToUpdate")
        else:
            await self._write()

    async def _write(self):
        self.stage = "writing"
        self.bmc.writes.append((self.target, self.version))
        self.task["PercentComplete"] = self.script.percent
        self._say(self.script.state, "The image is being written.")
        if self.script.forgets:
            self.bmc.forget_task(self.task["@odata.id"])
        await self.bmc.passes("write")
        await self.bmc.passes(f"write {self.target}")
        await asyncio.sleep(self.script.write_s)
        if self.script.fails:
            self.fail(self.script.fails)
            return
        self._complete()
        self.stage = "staged"
        self.restarted(("none",))
        if self.script.restarts_itself and self.restart == "bmc":
            self.bmc.farm.spawn(self.bmc.reboot())
        elif self.script.restarts_itself:
            next(filter(self.concerns, self.bmc.hosts)).start()

    def _complete(self):
        self.task["PercentComplete"] = 100
        self._say("Completed", "The image is written.", code="Update.1.0.UpdateSuccessful")

    def restarted(self, kinds):
        if self.stage != "staged" or self.restart not in kinds:
            return
        if self.script.pending:
            self.bmc.writes.append((self.target, self.version))
            self._complete()
        self.stage = "done"
        self.bmc.set_version(self.target, self.version)
        self.bmc.password = self.script.new_password or self.bmc.password
        if self.script.new_key or self.script.new_certificate:
            self.bmc.renew(self.script.new_key)
