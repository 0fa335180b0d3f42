"""One firmware update in a BMC, from the download until the new version runs."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import json
import uuid
from dataclasses import dataclass
from typing import TYPE_CHECKING

from . import wire
from .wire import Json

if TYPE_CHECKING:
    from .bmc import Bmc
    from .host import Host


@dataclass
class Script:
    """The ways in which an update differs from a successful one."""

    # The response names the task in "location", "body" or "nowhere". With "none" there is no task.
    task: str = "location"
    # The BMC needs only so many bytes of the file, and asks for that range.
    only_first: int | None = None
    # The task's state and percentage until the image is written.
    state: str = "Running"
    percent: int = 40
    write_s: float = 0
    # The message and state with which the task fails. The old version stays.
    fails: str | None = None
    failed_state: str = "Exception"
    # The request gets a 400 with this message, once the whole file is fetched.
    rejects: str | None = None
    # The task stays open and asks for a restart, during which the image is written.
    pending: bool = False
    # The task vanishes when the writing begins.
    forgets: bool = False
    # These override the image's version and target.
    version: str | None = None
    target: str | None = None
    # The restart that the version needs, whatever the image says: none, bmc, host or cold.
    restart: str | None = None
    restarts_itself: bool = False
    # The BMC has these changes after its restart with this image.
    new_key: bool = False
    new_certificate: bool = False
    new_password: str | None = None


def image_bytes(
    target: str, version: str, restart: str = "none", size: int = 2000, **more: object
) -> bytes:
    """A file for the item with this id. No two are equal, and a BMC notices any damage."""
    head = {"target": target, "version": version, "restart": restart, "salt": uuid.uuid4().hex}
    body = (json.dumps(head | more) + "\n").encode().ljust(size - 32, b"\xff")
    return body + hashlib.sha256(body).digest()


class Update:
    """A maker's subclass replaces the steps in which that BMC differs."""

    def __init__(self, bmc: Bmc, request: Json) -> None:
        self.bmc = bmc
        self.request = request
        self.script = bmc.script
        # One of fetching, writing, staged, done and failed.
        self.stage = "fetching"
        self.target = self.version = self.restart = ""
        self.file: bytes | None = None
        self.task = self._new_task()
        self.work = bmc.farm.spawn(self._run())

    def _new_task(self) -> Json:
        return {} if self.script.task == "none" else self.bmc.add_task(self.script.state)

    @property
    def under_way(self) -> bool:
        return self.stage not in ("done", "failed")

    def concerns(self, host: Host) -> bool:
        others = tuple(f"{each.id}." for each in self.bmc.hosts if each is not host)
        return self.restart in ("host", "cold") and not self.target.startswith(others)

    def _set_task_state(
        self,
        state: str,
        message: str,
        status: str = "OK",
        code: str = "Update.1.0.UpdateInProgress",
    ) -> None:
        entry = {"Message": message, "MessageId": code, "Severity": status}
        messages = [*self.task.get("Messages", []), entry]
        self.task.update(TaskState=state, TaskStatus=status, Messages=messages)

    def fail(self, message: str) -> None:
        self.stage = "failed"
        self._set_task_state(
            self.script.failed_state, message, "Critical", "Update.1.0.ApplyFailed"
        )
        self.work.cancel()

    async def _fetch(self) -> Json | None:
        await self.bmc.passes("fetch")
        status: int | str = 200
        body = self.request.get("UpdateFile", b"")
        only_first = self.script.only_first
        if url := self.request.get("ImageURI"):
            pause = functools.partial(self.bmc.passes, "transfer")
            try:
                status, body = await wire.fetch(url, pause, only_first)
            except wire.CONNECTION_ERRORS:
                status, body = "broken", b""
            self.bmc.fetches.append(status)
        self.file = body
        body = self._unpack(body)
        is_intact = status == 200 and hashlib.sha256(body[:-32]).digest() == body[-32:]
        if not (status == 206 if only_first else is_intact):
            return None
        return dict(json.loads(body.partition(b"\n")[0]))

    def _unpack(self, file: bytes) -> bytes:
        return file

    def _target_of(self, image: Json) -> str:
        items = (path for path in self.request.get("Targets", []) if "/Managers/" not in path)
        named = [path.rpartition("/")[2] for path in items]
        return str(named[0] if named else image["target"])

    async def _run(self) -> None:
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
            message = "Awaiting a restart of the system to apply the image."
            self._set_task_state("Pending", message, code="Update.1.0.AwaitToUpdate")
        else:
            await self._write()

    async def _write(self) -> None:
        self.stage = "writing"
        self.bmc.writes.append((self.target, self.version))
        self.task["PercentComplete"] = self.script.percent
        self._set_task_state(self.script.state, "The image is being written.")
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

    def _complete(self) -> None:
        self.task["PercentComplete"] = 100
        self._set_task_state(
            "Completed", "The image is written.", code="Update.1.0.UpdateSuccessful"
        )

    def restarted(self, kinds: tuple[str, ...]) -> None:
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
