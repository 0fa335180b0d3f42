"""One BMC: its logins, its routes, and its restarts."""

import asyncio
import base64
import datetime
import functools
import itertools
import time
import uuid
from collections import Counter

from lab.cluster import wait_for

from . import wire
from .host import Host
from .thread import Gate, from_test
from .tree import POWER, ROOT, SESSIONS, TASKS, UPDATES, collection, link, members
from .update import Script, Update
from .wire import Answer, refusal

USER = "ops"
PASSWORD = "a-secret-of-the-bmcs"
PUSH_KEYS = ("MultipartHttpPushUri", "HttpPushUri")
BUSY = "Another update is in progress."


class Bmc:
    update_kind = Update

    def __init__(self, farm, name, tree):
        self.farm, self.loop, self.name, self.tree = farm, farm.loop, name, tree
        self.port = next(farm.ports)
        self.address = f"{farm.host}:{self.port}"
        self.hosts = [Host(self, path) for path in members(tree, f"{ROOT}/Systems")]
        service = tree.get(UPDATES, {})
        inventory = service.get("FirmwareInventory") or service.get("SoftwareInventory") or {}
        self._inventory = inventory.get("@odata.id", "").rstrip("/")
        self.items = {at.rpartition("/")[2]: tree[at] for at in members(tree, self._inventory)}

        # What a test may set. `scripts` replaces `script` for single targets.
        self.script = Script()
        self.scripts = {}
        self.password = PASSWORD
        self.sessions_only = False
        self.clock_off_s = 0
        # Statuses for the next update requests; None drops the request with its connection.
        self.refusals = []
        # Statuses for all requests of a kind: inventory, expand, reset, bmc_reset, delete.
        self.refuses = {}
        # Statuses for all reads of single paths.
        self.unreadable = {}
        # The header Retry-After of each entry of `refusals`.
        self.retry_after_s = None
        # Statuses for the first requests after each restart of the BMC.
        self.waking = []
        self.ignores_expand = False

        # What a test may read. A write is (target, version), and counts when it begins.
        self.writes = []
        self.posts = []
        self.fetches = []
        # The paths of all reads, each with its query.
        self.reads = []
        self.updates = []
        self.deleted = []
        self.sessions = set()
        self.most_at_once = 0
        # Of requests, looks, passwords, denied, sessions, bmc_resets, torn writes, answers
        # while `waking`, and update requests that were `early` for a Retry-After.
        self.count = Counter()

        self._key, self._tls = farm.key, farm.tls
        self._server = None
        self._lines = set()
        self._gates = {}
        self._still_waking = []
        self._busy_until = 0
        self._task_ids = itertools.count(1000)
        self._actions = self._find_actions()

    def __repr__(self):
        resets = [host.resets for host in self.hosts]
        return f"<{self.name}: {self.writes=} {self.fetches=} {resets=} {dict(self.count)}>"

    @property
    def host(self):
        return self.hosts[0]

    @property
    def versions(self):
        return {name: item.get("Version") for name, item in self.items.items()}

    def set_version(self, target, version):
        self.items[target]["Version"] = version

    def gate(self, point):
        """Makes the BMC wait at a point until the gate is opened.

        look, version: before it lists its firmware; the same once a new version runs
        send, answer: with an update request, before and after it takes the request
        fetch, transfer: before it asks for the image, and before it reads the body
        write, "write BIOS": while it writes any target, or that one
        restart, boot: before a machine obeys, and while it starts
        post: in the machine's self-test, when the new version shows already
        bmc_boot: while the BMC starts
        """
        self._gates[point] = Gate(self.loop, f"{point} of {self.name}")
        return self._gates[point]

    def open_gates(self):
        for gate in self._gates.values():
            gate.open()

    async def passes(self, point):
        if point in self._gates:
            await self._gates[point].arrive()

    def wait_looks(self, looks):
        """Waits until the BMC was looked at so many more times."""
        goal = self.count["looks"] + looks
        wait_for(f"{looks} looks at {self.name}", lambda: self.count["looks"] >= goal)

    def take_only_uploads(self, key=PUSH_KEYS[0]):
        del self.tree[UPDATES]["Actions"]
        self.tree[UPDATES][key] = f"{UPDATES}/upload"
        self._actions = self._find_actions()

    def fail_power_supply(self):
        self.tree[POWER]["PowerSupplies"][1]["Status"]["Health"] = "Critical"

    def add_task(self, state="Running", name="Firmware Update"):
        """Returns the new task's resource, which the caller may change."""
        number = str(next(self._task_ids))
        path = f"{TASKS}/{number}"
        task = {**link(path), "Id": number, "Name": name, "TaskState": state, "TaskStatus": "OK"}
        self.tree[path] = task
        self.tree[TASKS] = collection([*members(self.tree, TASKS), path])
        return task

    def forget_task(self, path):
        self.tree[TASKS] = collection([at for at in members(self.tree, TASKS) if at != path])
        self.tree.pop(path, None)

    def renew(self, key=True):
        """Makes a certificate for the next start, and counts passwords from 0 again."""
        self._key = wire.new_key() if key else self._key
        self._tls = wire.tls_for(self._key, self.farm.folder)
        self.count["passwords"] = 0

    def interrupt(self, host):
        for update in self.updates:
            if update.stage == "writing" and update.concerns(host):
                self.count["torn"] += 1
                update.fail("The system went down while the image was written.")

    @from_test
    async def unplug(self):
        """Answers nobody until `plug`, and works on."""
        self.hang_up()

    @from_test
    async def plug(self):
        await self.listen()

    @from_test
    async def crash(self):
        """Restarts, and so loses tasks, sessions, and what it was fetching or writing."""
        self.hang_up()
        self.farm.spawn(self.reboot())

    async def reboot(self):
        self.hang_up()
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

    async def listen(self):
        place = self.farm.host, self.port
        talk = functools.partial(self._connected, self._tls)
        self._server = await asyncio.start_server(talk, *place, ssl=self._tls)

    def hang_up(self):
        self._server.close()
        for line in self._lines:
            line.transport.abort()

    def _connected(self, tls, reader, writer):
        # A handshake may outlast a restart.
        if tls is self._tls and self._server.is_serving():
            self._lines.add(writer)
            self.farm.spawn(self._talk(reader, writer))
        else:
            writer.transport.abort()

    async def _talk(self, reader, writer):
        try:
            while answer := await self._answer(await wire.read_request(reader)):
                if writer.is_closing():
                    break
                writer.write(bytes(answer))
        except wire.BROKEN:
            pass
        finally:
            self._lines.discard(writer)
            writer.transport.abort()

    async def _answer(self, request):
        self.count["requests"] += 1
        if self._still_waking and request.path != ROOT:
            self.count["waking"] += 1
            offer = {"WWW-Authenticate": 'Basic realm="bmc"'}
            return refusal(self._still_waking.pop(0), "The BMC is starting.", **offer)
        if (request.method, request.path) == ("POST", SESSIONS):
            return self._open_session(request.body)
        if not self._admits(request.headers) and request.path != ROOT:
            offer = {} if self.sessions_only else {"WWW-Authenticate": 'Basic realm="bmc"'}
            return refusal(401, "No valid login.", **offer)
        if request.method == "GET":
            self.reads.append((request.path, request.query))
            return self._expanded(await self._get(request.path), request.query)
        if request.method == "DELETE":
            return self._delete(request.path)
        ways = (self.tree.get(UPDATES, {}).get(key) for key in PUSH_KEYS)
        if request.method == "POST" and "UpdateFile" in request.body and request.path in ways:
            return await self._update(request.body)
        if request.method != "POST" or request.path not in self._actions:
            return refusal(405, "There is no such action.")
        action, do = self._actions[request.path]
        return self._wrong_parameter(action, request.body) or await do(request.body)

    def _knows(self, user, password):
        is_known = (user, password) == (USER, self.password)
        self.count.update(passwords=1, denied=int(not is_known))
        return is_known

    def _admits(self, headers):
        if "authorization" in headers:
            pair = base64.b64decode(headers["authorization"].split()[1]).decode()
            return self._knows(*pair.split(":", 1)) and not self.sessions_only
        return headers.get("x-auth-token") in self.sessions

    def _open_session(self, body):
        if not self._knows(body.get("UserName"), body.get("Password")):
            return refusal(401, "No valid login.")
        token = uuid.uuid4().hex
        self.sessions.add(token)
        self.count["sessions"] += 1
        return Answer(201, {}, {"X-Auth-Token": token, "Location": f"{SESSIONS}/{token}"})

    def _refused(self, kind):
        return kind in self.refuses and refusal(self.refuses[kind], f"No {kind} in lockdown mode.")

    async def _get(self, path):
        # Every conversation begins with the system.
        self.count["looks"] += any(host.resource is self.tree.get(path) for host in self.hosts)
        if path == self._inventory:
            await self.passes("look")
            if any(update.stage == "done" for update in self.updates):
                await self.passes("version")
            if refused := self._refused("inventory"):
                return refused
        if path in self.unreadable:
            return refusal(self.unreadable[path], "The resource is not available now.")
        if (body := self.tree.get(path)) is None:
            return refusal(404, "There is no such resource.")
        if "ManagerType" in body:
            now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.clock_off_s)
            body["DateTime"] = now.isoformat(timespec="seconds")
        return Answer(200, body)

    def _expanded(self, answer, query):
        if answer.status != 200 or not query.startswith("$expand=") or self.ignores_expand:
            return answer
        flags = self.tree[ROOT].get("ProtocolFeaturesSupported", {}).get("ExpandQuery", {})
        flag = {".": "NoLinks", "*": "ExpandAll", "~": "Links"}[query.removeprefix("$expand=")[0]]
        if not flags.get(flag):
            return refusal(400, "The query is not supported.")
        if refused := self._refused("expand"):
            return refused
        if "Members" not in answer.body:
            return answer
        resources = [self.tree.get(each["@odata.id"], each) for each in answer.body["Members"]]
        return Answer(200, answer.body | {"Members": resources})

    def _delete(self, path):
        if path.startswith(SESSIONS):
            self.sessions.discard(path.rpartition("/")[2])
            return Answer(204)
        self.deleted.append(path)
        if refused := self._refused("delete"):
            return refused
        if path not in members(self.tree, TASKS):
            return refusal(404, "There is no such task.")
        for update in self.updates:
            is_written = update.stage == "staged" and not update.script.pending
            if update.task is self.tree[path] and update.under_way and not is_written:
                self.count["torn"] += update.stage == "writing"
                update.fail("The task was deleted.")
        self.forget_task(path)
        return Answer(204)

    def _find_actions(self):
        wanted = [(self.tree.get(UPDATES, {}), "#UpdateService.SimpleUpdate", self._update)]
        for path in members(self.tree, f"{ROOT}/Managers"):
            wanted.append((self.tree[path], "#Manager.Reset", self._reset))
        for host in self.hosts:
            switch = functools.partial(self._switch, host)
            wanted.append((host.resource, "#ComputerSystem.Reset", switch))
        found = ((body.get("Actions", {}).get(name), do) for body, name, do in wanted)
        return {action["target"].rstrip("/"): (action, do) for action, do in found if action}

    def _wrong_parameter(self, action, body):
        """Holds a request to what the BMC has declared of the action."""
        about = self.tree.get(action.get("@Redfish.ActionInfo"), {})
        declared = {each["Name"]: each for each in about.get("Parameters", [])}
        for name, rule in declared.items():
            if rule.get("Required") and name not in body:
                return refusal(400, f"{name} is missing.")
        for name, value in body.items():
            if declared and name not in declared:
                return refusal(400, f"{name} is unknown.")
            allowed = action.get(f"{name}@Redfish.AllowableValues")
            allowed = allowed or declared.get(name, {}).get("AllowableValues")
            if allowed and set(value if isinstance(value, list) else [value]) - set(allowed):
                return refusal(400, f"{name} cannot be {value}.")
        return None

    async def _switch(self, host, body):
        if refused := self._refused("reset"):
            return refused
        await host.reset(body["ResetType"])
        return Answer(204)

    async def _reset(self, _):
        if refused := self._refused("bmc_reset"):
            return refused
        self.count["bmc_resets"] += 1
        self.farm.spawn(self.reboot())
        return Answer(204)

    async def _update(self, body):
        # A real BMC may refuse a second update. This one takes it, so that it is counted.
        self.posts.append(body)
        starts = self.count["starts"]
        await self.passes("send")
        if self.count["starts"] != starts:
            return None
        self.count["early"] += time.monotonic() < self._busy_until
        if self.refusals:
            status = self.refusals.pop(0)
            return status and self._refuse_update(status)
        if words := self._wrong_update(body):
            return refusal(400, words)
        update = self.update_kind(self, body)
        self.updates.append(update)
        self.most_at_once = max(self.most_at_once, sum(each.under_way for each in self.updates))
        await self.passes("answer")
        if update.script.rejects:
            await asyncio.wait([update.work])
            return refusal(400, update.script.rejects)
        return self._accepted(update)

    def _refuse_update(self, status):
        answer = refusal(status, BUSY if status in (409, 503) else "No licence.")
        if self.retry_after_s:
            answer.headers["Retry-After"] = self.retry_after_s
            self._busy_until = time.monotonic() + self.retry_after_s
        return answer

    def _wrong_update(self, body):
        """The reason for which a maker's BMC refuses this request, if there is one."""
        return

    def _accepted(self, update):
        if not update.task:
            return Answer(204)
        if update.script.task == "location":
            return Answer(202, None, {"Location": update.task["@odata.id"]})
        return Answer(202, update.task) if update.script.task == "body" else Answer(204)
