"""One BMC: its logins, its routes, and its restarts."""

from __future__ import annotations

import asyncio
import base64
import datetime
import functools
import itertools
import ssl
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Optional
from urllib.parse import parse_qsl

from . import wire
from .host import Host
from .thread import Gate, run_in
from .tree import POWER, ROOT, SESSIONS, TASKS, UPDATES, Tree, collection, link, members
from .update import Script, Update
from .wire import Json, Request, Response, error_response

if TYPE_CHECKING:
    from .farm import Farm

# A handler that returns None drops the connection.
Handler = Callable[[Json], Awaitable[Optional[Response]]]
Actions = dict[str, tuple[Json, Handler]]

USER = "ops"
PASSWORD = "a-secret-of-the-bmcs"
PUSH_KEYS = ("MultipartHttpPushUri", "HttpPushUri")
BUSY = "Another update is in progress."


class Bmc:
    update_class = Update

    def __init__(self, farm: Farm, name: str, tree: Tree) -> None:
        self.farm = farm
        self.loop = farm.loop
        self.name = name
        self.tree = tree
        self.port = next(farm.ports)
        self.address = f"{farm.host}:{self.port}"
        self.hosts = [farm.host_class(self, path) for path in members(tree, f"{ROOT}/Systems")]
        service = tree.get(UPDATES, {})
        inventory = service.get("FirmwareInventory") or service.get("SoftwareInventory") or {}
        self._inventory = inventory.get("@odata.id", "").rstrip("/")
        self.items = {at.rpartition("/")[2]: tree[at] for at in members(tree, self._inventory)}

        # The caller may set the following. `scripts` replaces `script` for single targets.
        self.script = Script()
        self.scripts: dict[str, Script] = {}
        # Seconds that the BMC takes at the points that `gate` lists.
        self.delays: dict[str, float] = {}
        self.password = PASSWORD
        self.sessions_only = False
        self.clock_off_s = 0
        # Statuses for the next update requests; None drops the request with its connection.
        self.refusals: list[int | None] = []
        # Statuses for all requests of a kind: inventory, expand, reset, bmc_reset, delete, boot.
        self.refuses: dict[str, int] = {}
        # Statuses for all reads of single paths.
        self.unreadable: dict[str, int] = {}
        # The header Retry-After of each entry of `refusals`.
        self.retry_after_s: int | None = None
        # Statuses for the first requests after each restart of the BMC.
        self.waking: list[int] = []
        self.ignores_expand = False
        self.log_page_size = 50

        # The caller may read these. A write is (target, version), and counts when it begins.
        self.writes: list[tuple[str, str]] = []
        self.posts: list[Json] = []
        self.patches: list[Json] = []
        self.fetches: list[int | str] = []
        # The paths of all reads, each with its query.
        self.reads: list[tuple[str, str]] = []
        self.updates: list[Update] = []
        self.deleted: list[str] = []
        self.sessions: set[str] = set()
        self.most_at_once = 0
        # Counts requests, polls, passwords, denied, sessions, bmc_resets, torn writes, responses
        # while `waking`, and update requests that were `early` for a Retry-After.
        self.count: Counter[str] = Counter()

        self._tls = farm.tls
        self._server: asyncio.AbstractServer | None = None
        self._connections: set[asyncio.StreamWriter] = set()
        self._gates: dict[str, Gate] = {}
        self._still_waking: list[int] = []
        self._busy_until = 0.0
        self._task_ids = itertools.count(1000)
        self._actions = self._find_actions()

    def __repr__(self) -> str:
        resets = [host.resets for host in self.hosts]
        return f"<{self.name}: {self.writes=} {self.fetches=} {resets=} {dict(self.count)}>"

    @property
    def host(self) -> Host:
        return self.hosts[0]

    @property
    def versions(self) -> dict[str, str | None]:
        return {name: item.get("Version") for name, item in self.items.items()}

    def set_version(self, target: str, version: str) -> None:
        self.items[target]["Version"] = version

    def gate(self, point: str) -> Gate:
        """Makes the BMC wait at a point until the gate is opened.

        look, version: before it lists its firmware; the same once a new version runs
        send, response: with an update request, before and after it takes the request
        fetch, transfer: before it asks for the image, and before it reads the body
        write, "write BIOS": while it writes any target, or that one
        override: after it has changed the boot override, before it responds
        restart, boot: before a machine obeys, and while it starts
        post: in the machine's self-test, when the new version shows already
        bmc_boot: while the BMC starts
        """
        self._gates[point] = Gate(self.loop, f"{point} of {self.name}")
        return self._gates[point]

    def open_gates(self) -> None:
        for gate in self._gates.values():
            gate.open()

    async def passes(self, point: str) -> None:
        if point in self._gates:
            await self._gates[point].arrive()
        if point in self.delays:
            await asyncio.sleep(self.delays[point])

    def take_only_uploads(self, key: str = PUSH_KEYS[0]) -> None:
        del self.tree[UPDATES]["Actions"]
        self.tree[UPDATES][key] = f"{UPDATES}/upload"
        self._actions = self._find_actions()

    def fail_power_supply(self) -> None:
        self.tree[POWER]["PowerSupplies"][1]["Status"]["Health"] = "Critical"

    @property
    def event_log(self) -> Json:
        """The collection of the log's entries, oldest first."""
        manager = members(self.tree, f"{ROOT}/Managers")[0]
        return self.tree[f"{manager}/LogServices/Sel/Entries"]

    def log_event(self, message: str, severity: str = "OK", age_s: float = 0) -> Json:
        """Returns the new entry's resource, which the caller may change."""
        log = self.event_log
        number = len(log["Members"]) + 1
        path = f"{log['@odata.id']}/{number}"
        entry = {**link(path), "Id": str(number), "Name": f"Entry {number}", "EntryType": "SEL"}
        entry |= {"Created": self._clock(age_s), "Severity": severity, "Message": message}
        self.tree[path] = entry
        log["Members"].append(entry)
        log["Members@odata.count"] = number
        return entry

    def add_task(self, state: str = "Running", name: str = "Firmware Update") -> Json:
        """Returns the new task's resource, which the caller may change."""
        number = str(next(self._task_ids))
        path = f"{TASKS}/{number}"
        task = {**link(path), "Id": number, "Name": name, "TaskState": state, "TaskStatus": "OK"}
        self.tree[path] = task
        self.tree[TASKS] = collection([*members(self.tree, TASKS), path])
        return task

    def forget_task(self, path: str) -> None:
        self.tree[TASKS] = collection([at for at in members(self.tree, TASKS) if at != path])
        self.tree.pop(path, None)

    def renew(self, key: bool = True) -> None:
        """Makes a certificate for the next start, and counts passwords from 0 again."""
        self._tls = self.farm.renew_tls(self, key)
        self.count["passwords"] = 0

    def interrupt(self, host: Host) -> None:
        for update in self.updates:
            if update.stage == "writing" and update.concerns(host):
                self.count["torn"] += 1
                update.fail("The system went down while the image was written.")

    def unplug(self) -> None:
        """Drops all connections until `plug`. Updates continue meanwhile."""

        async def disconnect() -> None:
            self.disconnect()

        run_in(self.loop, disconnect())

    def plug(self) -> None:
        run_in(self.loop, self.listen())

    def crash(self) -> None:
        """Restarts, and so loses tasks, sessions, and what it was fetching or writing."""

        async def restart() -> None:
            self.disconnect()
            self.farm.spawn(self.reboot())

        run_in(self.loop, restart())

    async def reboot(self) -> None:
        self.disconnect()
        self.sessions.clear()
        for path in members(self.tree, TASKS):
            self.forget_task(path)
        self.count["starts"] += 1
        self._still_waking = list(self.waking)
        for update in self.updates:
            self.count["torn"] += update.stage == "writing"
            if update.stage in ("fetching", "writing"):
                update.fail("The BMC went down.")
            update.restarted(("bmc",))
        await self.passes("bmc_boot")
        await self.listen()

    async def listen(self) -> None:
        accept = functools.partial(self._accept, self._tls)
        self._server = await asyncio.start_server(accept, self.farm.host, self.port, ssl=self._tls)

    def disconnect(self) -> None:
        if self._server:
            self._server.close()
        for connection in self._connections:
            connection.transport.abort()
        self._connections.clear()

    def _accept(
        self, tls: ssl.SSLContext, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        # A handshake may outlast a restart.
        if tls is self._tls and self._server and self._server.is_serving():
            self._connections.add(writer)
            self.farm.spawn(self._serve(reader, writer))
        else:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while request := await wire.read_request(reader):
                # A request may still lie in the buffer of a connection that the BMC has dropped.
                if writer not in self._connections:
                    break
                response = await self._respond(request)
                if not response or writer.is_closing():
                    break
                writer.write(bytes(response))
        except wire.CONNECTION_ERRORS:
            pass
        finally:
            self._connections.discard(writer)
            writer.transport.abort()

    async def _respond(self, request: Request) -> Response | None:
        self.count["requests"] += 1
        if self._still_waking and request.path != ROOT:
            self.count["waking"] += 1
            offer = {"WWW-Authenticate": 'Basic realm="bmc"'}
            return error_response(self._still_waking.pop(0), "The BMC is starting.", **offer)
        if (request.method, request.path) == ("POST", SESSIONS):
            return self._open_session(request.body)
        if not self._is_authorized(request.headers) and request.path != ROOT:
            offer = {} if self.sessions_only else {"WWW-Authenticate": 'Basic realm="bmc"'}
            return error_response(401, "No valid login.", **offer)
        if request.method == "GET":
            self.reads.append((request.path, request.query))
            response = self._paged(await self._get(request.path), request)
            return self._expanded(response, request.query)
        if request.method == "PATCH":
            self.patches.append(request.body)
            return await self._patch(request)
        if request.method == "DELETE":
            return self._delete(request.path)
        ways = (self.tree.get(UPDATES, {}).get(key) for key in PUSH_KEYS)
        if request.method == "POST" and "UpdateFile" in request.body and request.path in ways:
            return await self._update(request.body)
        if request.method != "POST" or request.path not in self._actions:
            return error_response(405, "There is no such action.")
        action, do = self._actions[request.path]
        return self._check_parameters(action, request.body) or await do(request.body)

    def _check_password(self, user: str | None, password: str | None) -> bool:
        is_known = (user, password) == (USER, self.password)
        self.count.update(passwords=1, denied=int(not is_known))
        return is_known

    def _is_authorized(self, headers: dict[str, str]) -> bool:
        if "authorization" in headers:
            pair = base64.b64decode(headers["authorization"].split()[1]).decode()
            return self._check_password(*pair.split(":", 1)) and not self.sessions_only
        return headers.get("x-auth-token") in self.sessions

    def _open_session(self, body: Json) -> Response:
        if not self._check_password(body.get("UserName"), body.get("Password")):
            return error_response(401, "No valid login.")
        token = uuid.uuid4().hex
        self.sessions.add(token)
        self.count["sessions"] += 1
        return Response(201, {}, {"X-Auth-Token": token, "Location": f"{SESSIONS}/{token}"})

    def _injected_error(self, kind: str) -> Response | None:
        if kind not in self.refuses:
            return None
        return error_response(self.refuses[kind], f"No {kind} in lockdown mode.")

    async def _get(self, path: str) -> Response:
        # Every poll begins with a read of the system.
        self.count["polls"] += any(host.resource is self.tree.get(path) for host in self.hosts)
        if path == self._inventory:
            await self.passes("look")
            if any(update.stage == "done" for update in self.updates):
                await self.passes("version")
            if refused := self._injected_error("inventory"):
                return refused
        if path in self.unreadable:
            return error_response(self.unreadable[path], "The resource is not available now.")
        if (body := self.tree.get(path)) is None:
            return error_response(404, "There is no such resource.")
        if "ManagerType" in body:
            body["DateTime"] = self._clock()
        return Response(200, body)

    def _clock(self, age_s: float = 0) -> str:
        offset = datetime.timedelta(seconds=self.clock_off_s - age_s)
        return (datetime.datetime.now(datetime.timezone.utc) + offset).isoformat(timespec="seconds")

    def _paged(self, response: Response, request: Request) -> Response:
        body = response.body or {}
        if not request.path.endswith("/Entries") or "Members" not in body:
            return response
        start = int(dict(parse_qsl(request.query)).get("$skip", 0))
        end = start + self.log_page_size
        page = body | {"Members": body["Members"][start:end]}
        if end < len(body["Members"]):
            page["Members@odata.nextLink"] = f"{request.path}?$skip={end}"
        return Response(200, page)

    def _expanded(self, response: Response, query: str) -> Response:
        if response.status != 200 or not query.startswith("$expand=") or self.ignores_expand:
            return response
        flags = self.tree[ROOT].get("ProtocolFeaturesSupported", {}).get("ExpandQuery", {})
        flag = {".": "NoLinks", "*": "ExpandAll", "~": "Links"}[query.removeprefix("$expand=")[0]]
        if not flags.get(flag):
            return error_response(400, "The query is not supported.")
        if refused := self._injected_error("expand"):
            return refused
        if not response.body or "Members" not in response.body:
            return response
        resources = [self.tree.get(each["@odata.id"], each) for each in response.body["Members"]]
        return Response(200, response.body | {"Members": resources})

    async def _patch(self, request: Request) -> Response | None:
        boot = self.tree.get(request.path, {}).get("Boot")
        if boot is None or list(request.body) != ["Boot"]:
            return error_response(405, "Only the boot override can be changed.")
        changes = request.body["Boot"]
        if unknown := changes.keys() - boot.keys():
            return error_response(400, f"{min(unknown)} is unknown.")
        if refused := self._injected_error("boot") or self._check_parameters(boot, changes):
            return refused
        boot.update(changes)
        await self.passes("override")
        return Response(204)

    def _delete(self, path: str) -> Response:
        if path.startswith(SESSIONS):
            self.sessions.discard(path.rpartition("/")[2])
            return Response(204)
        self.deleted.append(path)
        if refused := self._injected_error("delete"):
            return refused
        if path not in members(self.tree, TASKS):
            return error_response(404, "There is no such task.")
        for update in self.updates:
            is_written = update.stage == "staged" and not update.script.pending
            if update.task is self.tree[path] and update.under_way and not is_written:
                self.count["torn"] += update.stage == "writing"
                update.fail("The task was deleted.")
        self.forget_task(path)
        return Response(204)

    def _find_actions(self) -> Actions:
        wanted: list[tuple[Json, str, Handler]] = [
            (self.tree.get(UPDATES, {}), "#UpdateService.SimpleUpdate", self._update)
        ]
        for path in members(self.tree, f"{ROOT}/Managers"):
            wanted.append((self.tree[path], "#Manager.Reset", self._reset_bmc))
        for host in self.hosts:
            switch = functools.partial(self._reset_host, host)
            wanted.append((host.resource, "#ComputerSystem.Reset", switch))
        found = ((body.get("Actions", {}).get(name), do) for body, name, do in wanted)
        return {action["target"].rstrip("/"): (action, do) for action, do in found if action}

    def _check_parameters(self, action: Json, body: Json) -> Response | None:
        """Checks a request against the parameters that the BMC declares for the action."""
        about = self.tree.get(action.get("@Redfish.ActionInfo", ""), {})
        declared = {each["Name"]: each for each in about.get("Parameters", [])}
        for name, rule in declared.items():
            if rule.get("Required") and name not in body:
                return error_response(400, f"{name} is missing.")
        for name, value in body.items():
            if declared and name not in declared:
                return error_response(400, f"{name} is unknown.")
            allowed = action.get(f"{name}@Redfish.AllowableValues")
            allowed = allowed or declared.get(name, {}).get("AllowableValues")
            if allowed and set(value if isinstance(value, list) else [value]) - set(allowed):
                return error_response(400, f"{name} cannot be {value}.")
        return None

    async def _reset_host(self, host: Host, body: Json) -> Response:
        if refused := self._injected_error("reset"):
            return refused
        await host.reset(body["ResetType"])
        return Response(204)

    async def _reset_bmc(self, _: Json) -> Response:
        if refused := self._injected_error("bmc_reset"):
            return refused
        self.count["bmc_resets"] += 1
        self.farm.spawn(self.reboot())
        return Response(204)

    async def _update(self, body: Json) -> Response | None:
        # A real BMC may refuse a second update. This one takes it, so that it is counted.
        self.posts.append(body)
        starts = self.count["starts"]
        await self.passes("send")
        if self.count["starts"] != starts:
            return None
        self.count["early"] += time.monotonic() < self._busy_until
        if self.refusals:
            status = self.refusals.pop(0)
            return self._refuse_update(status) if status else None
        if message := self._check_update(body):
            return error_response(400, message)
        update = self.update_class(self, body)
        self.updates.append(update)
        self.most_at_once = max(self.most_at_once, sum(each.under_way for each in self.updates))
        await self.passes("answer")
        if update.script.rejects:
            await asyncio.wait([update.work])
            return error_response(400, update.script.rejects)
        return self._accepted(update)

    def _refuse_update(self, status: int) -> Response:
        response = error_response(status, BUSY if status in (409, 503) else "No licence.")
        if self.retry_after_s:
            response.headers["Retry-After"] = self.retry_after_s
            self._busy_until = time.monotonic() + self.retry_after_s
        return response

    def _check_update(self, body: Json) -> str | None:
        """The reason for which a maker's BMC refuses this request, if there is one."""
        return None

    def _accepted(self, update: Update) -> Response:
        if not update.task:
            return Response(204)
        if update.script.task == "location":
            return Response(202, None, {"Location": update.task["@odata.id"]})
        return Response(202, update.task) if update.script.task == "body" else Response(204)
