"""Machines of one model on a shared site, so that no test meets the images of another."""

import itertools
import re

from .cluster import wait_for

_numbers = itertools.count(1)


def names_in(host_list):
    """The single names in a text such as `a[1-3,7],b`."""
    names = []
    for start, ranges, end in re.findall(r"([^,\[]+)(?:\[(.*?)\]([^,]*))?", host_list):
        for first, last in re.findall(r"(\d+)-?(\d*)", ranges):
            numbers = range(int(first), int(last or first) + 1)
            names += [f"{start}{number:0{len(first)}}{end}" for number in numbers]
        names += [] if ranges else [start]
    return names


def unfolded(output, key="result"):
    """One key of the rows, by device and target."""
    pairs = [(name, row) for row in output["rows"] for name in names_in(row["devices"])]
    cells = {(name, row["target"]): row.get(key) for name, row in pairs}
    assert len(cells) == len(pairs), f"a target has two rows: {output}"
    return cells


def counts(output):
    return {result: count for result, count in output["counts"].items() if count}


def assert_declined(result, words):
    assert result.name == "DECLINED" and words in result.description, result


class Fleet:
    def __init__(self, site):
        self.site, self.cluster, self.client = site, site.cluster, site.cluster.client
        self.model = f"f{next(_numbers)}"
        self.devices = f"model={self.model}"
        self.bmcs = []
        self._images = {}

    def machine(self, targets=("PSU",), name=None, **options):
        """A device whose targets run 1.0, with images of 2.0. A PSU needs no restart."""
        name = name or f"{self.model}-{len(self.bmcs) + 1}"
        versions = dict.fromkeys(targets, "1.0")
        self.bmcs.append(self.site.machine(name, model=self.model, targets=versions, **options))
        for target in targets:
            self.image(target, "2.0")
        return self.bmcs[-1]

    def machines(self, count, targets=("PSU",), **options):
        return [self.machine(targets, **options) for _ in range(count)]

    def image(self, target, version, **fields):
        """The name of this image, which is loaded at its first mention."""
        if (target, version) not in self._images:
            name = self.site.image(target, version, model=self.model, **fields)
            self._images[target, version] = name
        return self._images[target, version]

    def selection(self, **params):
        return {"devices": self.devices, "no_way_back": True} | params

    def plan(self, **params):
        return self.cluster.output("firmware_update", self.selection(**params))

    def begin(self, **params):
        """Starts an update of all machines, and returns the job's id."""
        return self.cluster.start("firmware_update", self.selection(unseen=True, **params))

    def update(self, **params):
        return self.cluster.result(self.begin(**params))

    def goes_on(self, job, bmc, polls=3):
        """Asserts that the job reads the BMC so many more times without an end."""
        goal = bmc.count["polls"] + polls

        def has_polled():
            assert not self.client.finished(job), self.cluster.result(job)
            return bmc.count["polls"] >= goal

        wait_for(f"{polls} polls of {bmc.name}", has_polled)

    def wait_for_problem(self, words):
        wait_for(f"a problem with {words}", lambda: words in self.problems(), pause=0.3)

    def history(self, **wanted):
        """Records, the oldest first."""
        page = self.client.call("job_history", [wanted | {"limit": 1000}], idempotent=True)
        return sorted(page["records"], key=lambda record: int(record["job"].split(".")[1]))

    def wait_returned(self, *names):
        for name in names or [bmc.name for bmc in self.bmcs]:
            wait_for(f"{name} is released", lambda name=name: not self.site.held(name), pause=0.3)

    def problems(self):
        return str(self.cluster.output("cluster_info")["health"]["problems"])

    def close(self):
        """Keeps a test that has failed from blocking the next one's update."""
        for record in self.history(name="firmware_update"):
            if not record.get("outcome"):
                self.client.cancel(record["job"])
        for bmc in self.bmcs:
            bmc.open_gates()


def assert_stopped_at(fleet, job, bad, following):
    """Asserts that an update has failed at a machine that runs its new BIOS, and is not well."""
    result = fleet.cluster.result(job)
    assert result.name == "FAILED" and not following.posts, result
    rows = unfolded(result.output)
    assert [rows[bmc.name, "BIOS"] for bmc in (bad, following)] == ["updated", "not_run"], rows
    assert list(result.output["held"]) == [bad.name] and fleet.site.held(bad.name), result.output
    return result.output


# Whatever ends an update, its machines must come back.
ENDS = ("ok", "failure", "cancel", "deadline", "deleted user", "kill -9")


def end_update(fleet, bmc, end, while_out):
    """Updates one machine, calls `while_out` as its BMC writes, and brings this end about."""
    cluster, gate = fleet.cluster, bmc.gate("write")
    bmc.script.fails = "The signature is wrong." if end == "failure" else None
    caller = cluster.user(fleet.model, "exaadm") if end == "deleted user" else fleet.client
    params = {"plan": fleet.plan()["plan"]}
    # On a slow machine a short deadline may pass before the BMC writes.
    for deadline_s in (3, 12, 48) if end == "deadline" else (3600,):
        job = caller.start("firmware_update", params, deadline_s=deadline_s)
        wait_for("a write or the end", lambda job=job: bmc.writes or caller.wait(job, 0.3))
        wait_for("a write or the release", lambda: bmc.writes or not fleet.site.held(bmc.name))
        if bmc.writes:
            break
    assert bmc.writes, cluster.result(job)
    while_out()
    if end == "cancel":
        fleet.client.cancel(job)
    elif end == "deleted user":
        cluster.output("user_delete", username=fleet.model)
    elif end == "kill -9":
        master = cluster.master()
        master.kill9()
        master.start()
    if end in ("cancel", "deadline"):
        cluster.result(job)
    while_out()
    gate.open()
    result = cluster.result(job)
    outcome = {"failure": "FAILED", "cancel": "CANCELLED", "deadline": "TIMEOUT"}.get(end, "OK")
    assert result.name == outcome or end == "deleted user", result
    fleet.wait_returned(bmc.name)
    assert len(bmc.writes) == 1
