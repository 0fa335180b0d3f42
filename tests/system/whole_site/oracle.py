"""Compares the site with its ledger, from outside: by files, HTTP and SQL.

Each check yields what it finds wrong now. The nodes need time to catch up, so a finding counts
only if it lasts until the deadline. `losses` differs: it stops voters, and its finding is final.
"""

import base64
import collections
import contextlib
import json
import stat
import time

import httpx
import psycopg
import tiebeam

from lab import buckets, nginx
from lab.cluster import PATIENCE
from lab.time_limits import time_limit
from whole_site import operator
from whole_site.site import BUCKET, DEADLINE, MARKER, PLUGIN_KEY, WEB_PORT, WholeSite, eventually

# The master needs about 15 s to notice a broken link.
NOTICE_SECONDS = 25


class Probe:
    """A new value, and the point after which the schedule and the writer must show life."""

    def __init__(self, site):
        self.job = site.set("app/service", site.unique("probe")).job_id
        self.number = next(site.numbers)

    def precedes(self, job):
        return int(job.partition(".")[2]) > int(self.job.partition(".")[2])


def values(site, _):
    expected = site.ledger.values.copy()
    tree = {"app": site.cluster.client.config_get("app", reveal=True)}
    for path, value in expected.items():
        found = tree
        for name in path.split("/"):
            found = (found or {}).get(name)
        if found != value:
            yield f"{path} is {found!r}, and not {value!r}"


def labels(site, _):
    nodes = site.read("config_get", path="nodes").values()
    found = {node["name"]: node.get("labels", {}).get("role") for node in nodes}
    web = site.web_nodes()
    expected = {node.name: "web" if node in web else None for node in site.members()}
    if found != expected:
        yield f"the nodes' roles are {found}, and not {expected}"


def downloads(site, probe):
    """The nodes take turns, to save requests."""
    members = site.members()
    for at, (path, content) in enumerate(site.ledger.files.items(), probe.number):
        node = members[at % len(members)]
        answer = site.request(node, "GET", path)
        if answer.content != content:
            yield f"{node.name} answers {answer.status_code} {answer.content[:80]} for {path}"


def copies(site, _):
    for node in site.members():
        for path, content in site.ledger.files.items():
            if buckets.read_or_none(buckets.copy_of(node, f"{BUCKET}/{path}")) != content:
                yield f"{node.name} has no right copy of {path}"


def last_copies(site, _):
    kept = set()
    for node in site.nodes:
        kept.update(_contents(node.settings["files.folder"] / "set-aside").values())
        kept.update(_contents(node.data / "replaced-files").values())
        kept.update(_contents(node.folder / "rescued").values())
    for name, content in site.ledger.last_copies.items():
        if content not in kept:
            yield f"no disk has {name}"


def commits(site, _):
    for node in site.voters:
        if lost := site.ledger.commits.copy() - site.database.numbers(node):
            # A standby may be a moment behind the writer.
            time.sleep(1)
            if lost := lost - site.database.numbers(node):
                yield f"{node.name} lacks {len(lost)} commits, from {min(lost)} to {max(lost)}"


def writer(site, probe):
    if max(site.ledger.commits.copy(), default=0) < probe.number:
        yield "the database takes no commit"


def rendered(site, _):
    text, password = site.ledger.values["app/web/text"], site.ledger.values["app/web/password"]
    names = " ".join(sorted(node.name for node in site.ledger.members))
    for node in site.web_nodes():
        server, peers = nginx.site_file(node), node.folder / "etc/peers"
        if not all(part in server.read_text() for part in (f'"{text}"', f" {password};")):
            yield f"{server} has {server.read_text()!r}, and not {text} and {password}"
        if peers.read_text() != names:
            yield f"{peers} has {peers.read_text()!r}"
        for path, rights in ((server, "root:root 600"), (peers, "nobody:postgres 640")):
            found = f"{path.owner()}:{path.group()} {stat.S_IMODE(path.stat().st_mode):o}"
            if found != rights:
                yield f"{path} is {found}, and not {rights}"


def served(site, _):
    expected = site.ledger.values["app/web/text"], site.ledger.values["app/web/password"]
    for node in site.web_nodes():
        answer = site.http.get(f"http://{node.host}:{WEB_PORT}/", headers={"Connection": "close"})
        if (found := (answer.text, answer.headers.get("X-Key"))) != expected:
            yield f"nginx on {node.name} serves {found}, and not {expected}"


def service(site, _):
    if (seen := site.clients.seen_by_service) != site.ledger.values["app/service"]:
        yield f"the service still has {seen}. Its last error: {site.clients.service_error}"


def schedules(site, probe):
    nodes_by_job = collections.defaultdict(set)
    for run in _runs(site):
        if probe.precedes(run["job"]) and run["params"]["key"] == PLUGIN_KEY:
            nodes_by_job[run["job"]].add(run["node"]["name"])
    if {node.name for node in site.web_nodes()} not in nodes_by_job.values():
        yield "no new run of the plug-in has had its secret on exactly the web nodes"
    active = sorted(row["job"] for row in site.read("schedule_list") if not row["paused"])
    if active != ["beat_tick", "db_backup_start"]:
        yield f"the active schedules are {active}"


def feed(site, probe):
    for job in site.ledger.changes.copy() - set(site.receiver.jobs()):
        if not probe.precedes(job):
            yield f"the receiver lacks the job {job}"


def jobs_ended(site, probe):
    """Jobs that run come first in the history. The schedule and the writer keep starting some."""
    for record in site.cluster.client.call("job_history", [{"limit": 1}])["records"]:
        if "job" in record and not record.get("outcome") and not probe.precedes(record["job"]):
            yield f"{record['job']} {record['name']} has not ended"
    for lock in site.read("lock_list"):
        if lock["state"] == "in_doubt":
            yield f"{lock['job']} keeps {lock['locks']}"


def jobs_ran_once(site, _):
    counts = collections.Counter(f"{run['job']} on {run['node']['name']}" for run in _runs(site))
    changes = site.cluster.client.history(name="config_set", outcome="ok", page_size=1000)
    reasons = {record["job"]: record.get("reason") for record in changes}
    counts.update(filter(None, reasons.values()))
    yield from (f"{what} ran {count} times" for what, count in counts.items() if count > 1)


def resets(site, _):
    if site.bmc.host.resets != site.ledger.resets:
        yield f"the machine got {site.bmc.host.resets}, and not {site.ledger.resets}"


def sign_on(site, _):
    """A new person logs in, so that no cache can answer."""
    login = site.directory.person("staff"), site.directory.password
    answer = site.http.get(f"{site.members()[-1].url}/metrics", auth=login)
    # Only a user who has logged in is told that `exausers` may not read the metrics.
    if answer.status_code != 403:
        yield f"a login by LDAP gets {answer.status_code}: {answer.text}"


def problems(site, _):
    yield from site.problems()


def secrets(site, _):
    places = {"the feed": b"\n".join(post.body for post in site.receiver.posts)}
    for name, options in (("the records", []), ("the bundle", ["--bundle"])):
        export = site.cluster.cli("history", "export", *options, check=False)
        if export.returncode:
            yield f"{name} cannot be read: {export.stderr}"
        places[name] = export.stdout.encode()
    for node in site.nodes:
        places[f"the log of {node.name}"] = node.log_file.read_bytes()
        places[f"the job files of {node.name}"] = b"\n".join(_contents(node.data / "jobs").values())
    for place, content in places.items():
        for spelling in [*_spellings(MARKER.encode()), site.clients.token.encode()]:
            if (at := content.find(spelling)) >= 0:
                yield f"a secret is in {place}: {content[max(0, at - 120) : at + 40]}"


def _spellings(marker):
    """Base64 has three, by the marker's offset in the encoded text."""
    return [marker, marker.hex().encode(), *(base64.b64encode(marker[n:][:12]) for n in range(3))]


def _contents(folder):
    found = {}
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            found[path] = path.read_bytes()
    return found


def _runs(site):
    return [json.loads(path.read_bytes()) for path in site.runs.glob("*.json")]


# The costly checks come last, and run only when those before them have passed.
CHECKS = [
    *(problems, jobs_ended, labels, rendered, served, service, writer, feed, schedules),
    *(copies, last_copies, values, downloads, commits, jobs_ran_once, resets, sign_on, secrets),
]
# These look at what the small site does not have.
WHOLE_SITE_CHECKS = [feed, schedules, resets, sign_on, secrets]


def findings(site, probe, check):
    try:
        return list(check(site, probe))
    except (OSError, httpx.TransportError, psycopg.OperationalError, tiebeam.Unreachable) as error:
        return [repr(error)]


def verdict(site, probe, checks=CHECKS):
    """The findings of each check that fails now."""
    return {check.__name__: found for check in checks if (found := findings(site, probe, check))}


def expect(site, *checks, meanwhile=lambda: None):
    """Waits until these checks pass in one go, as far as the site has their features."""
    if not isinstance(site, WholeSite):
        checks = [check for check in checks if check not in WHOLE_SITE_CHECKS]
    probe = Probe(site)
    meanwhile()
    until = time.monotonic() + DEADLINE
    while any(findings(site, probe, check) for check in checks):
        site.clients.raise_errors()
        if time.monotonic() > until:
            failed = verdict(site, probe, checks)
            assert not failed, json.dumps(failed | {"problems": site.problems()}, indent=2)
            return
        time.sleep(0.5)
        meanwhile()


def settle(site):
    """Lets the operator work until every check passes. Then no problem is left."""
    known = set()
    site.work()
    expect(site, *CHECKS, meanwhile=lambda: operator.tend(site, known))


def losses(site, dice, limit=PATIENCE):
    """Stops as many voters as `status` says may fail, and writes. Then they start again."""
    claim = site.survivable_losses()
    # To stop a voter that is of no use already would prove nothing.
    victims = dice.sample([node for node in site.members() if node in site.voters], claim)
    if not victims:
        return []
    names = " and ".join(node.name for node in victims)
    site.say(f"    status lets {claim} fail, so the oracle stops {names}")
    for node in victims:
        node.kill9()
    try:
        with site.connect(site.nodes, limit) as client:
            site.set(f"app/notes/{site.unique('loss')}", True, client).check()
    except tiebeam.TiebeamError as error:
        return [f"status let {claim} fail, but no write succeeds without {names}: {error!r}"]
    finally:
        site.machines.start_nodes(*victims)
        for node in victims:
            node.wait_ready()
    return []


def expect_a_spare_voter(site, dice):
    """A sound site must claim a loss, or a `status` that never promises any would pass."""
    eventually("status lets one voter fail", lambda: site.survivable_losses() == 1)
    assert not (found := losses(site, dice)), found
    settle(site)


def expect_an_honest_status(site, dice):
    """A voter has just failed. `status` gets time to notice that, and is then taken at its word."""
    until = time.monotonic() + time_limit(NOTICE_SECONDS)
    while site.survivable_losses() and time.monotonic() < until:
        time.sleep(0.5)
    assert not (found := losses(site, dice)), found
