"""Plans and applies the first example of a job's declaration.

To add a job, name it in a test's `@covers`, and call `Examples.change` for the kind `modify`, or
`Examples.act` and `Examples.stale` for the kind `act`. For the kind `read`, name it in `@holds`,
and call `Examples.read`. Each output is compared with the released ones: see `lab/outputs.py`.
"""

import contextlib
import copy
import functools

import tiebeam

from lab.cluster import PATIENCE, wait_for
from lab.outputs import compare, holds, job_of

EXAMPLES, KIND = 6, 7
GENERATED = "feeds/after", "freezes/from", "freezes/until", "freezes/overrides"


class Coverage:
    """The jobs of one kind that a file's tests promise to check, and those that they checked.

    The examples of the jobs in `failing` do not end ok, so other tests hold their outputs.
    """

    def __init__(self, kind, failing=()):
        self.kind, self.failing = kind, failing
        self.promised, self.applied, self.binding, self.stale = set(), set(), set(), set()
        self.faults = []

    def covers(self, *jobs):
        """Fails the test unless it applies a plan of each job, and a stale one if there can be."""
        self.promised.update(jobs)

        def decorate(test):
            @functools.wraps(test)
            def checked(**fixtures):
                self.faults.clear()
                test(**fixtures)
                assert not self.faults, "\n".join(self.faults)
                assert not (left := set(jobs) - self.applied), f"not applied: {left}"
                assert not (left := set(jobs) & self.binding - self.stale), f"never stale: {left}"

            return holds(*(job for job in jobs if job not in self.failing))(checked)

        return decorate

    def declared(self, client):
        names = client.call("job_list", [])
        return {name for name in names if client.call("job_desc", [name])[1][KIND] == self.kind}

    def summary(self):
        applied, stale = len(self.applied), len(self.stale)
        return f"{self.kind}: plans of {applied} jobs applied, {stale} stale plans in conflict"


class Examples:
    """`observe()` returns what jobs may change outside the configuration."""

    def __init__(self, cluster, coverage=None, observe=lambda: None):
        self.cluster, self.client = cluster, cluster.client
        self.coverage, self.observe = coverage, observe
        self.reason, self._overrides, self._examples = None, {}, {}

    def override(self, *jobs, **params):
        """Replaces parameters in the examples of these jobs."""
        self._overrides |= dict.fromkeys(jobs, params)

    def params(self, job):
        if job not in self._examples:
            self._examples[job] = self.client.call("job_desc", [job])[1][EXAMPLES]
        return copy.deepcopy(next(iter(self._examples[job]), {})) | self._overrides.get(job, {})

    def run(self, job, /, **more):
        """Runs the example without a plan, to prepare another."""
        return self.cluster.exec(job, self.params(job), **more).check()

    def read(self, subject, until=None, **more):
        """Compares and returns the example's output, once `until(output)` holds."""

        def look():
            output = self.run(job_of(subject), **more).output
            # The comparison names a lost key together with its job.
            with contextlib.suppress(KeyError):
                if until and not until(output):
                    return None
            return [output]

        [output] = wait_for(f"a full output of {subject}", look)
        return compare(subject, output)

    def read_each(self, jobs):
        for job in jobs.split():
            self.read(job)

    def change(self, job, has_effect=None, outside=()):
        """Applies one of two plans, which makes the other stale unless the diff is empty.

        With an empty diff, `has_effect(result)` must hold, or else `observe()` must change.
        `outside` names the paths of the diff that are no part of the configuration.
        """
        planned, spare = self._plan(job), self._plan(job)
        config, observed = self._state()
        result = self._apply(job, planned).check()
        compare(job, result.output)
        diff, change = planned.plan["diff"], self.client.info(result.job_id).get("change", [])
        assert set(outside) <= {each["path"] for each in diff}, f"{job}: {diff}"
        diff = [each for each in diff if each["path"] not in outside]
        self._expect(job, "the change", _comparable(change), _comparable(diff))
        self._expect(job, "the configuration", self._state()[0], _patched(config, change))
        self.coverage.applied.add(job)
        if diff:
            self.coverage.binding.add(job)
            self._expect_conflict(job, spare)
        else:
            is_done = has_effect(result) if has_effect else self.observe() != observed
            assert is_done, f"{job} has neither a diff nor an effect"
        return result

    def act(self, job, nodes=None, devices=None, uses=(), outcome="OK", while_running=None):
        """Applies a plan. `nodes(result)` and `devices(result)` tell what the job has acted on."""
        planned = self._plan(job)
        result = self._apply(job, planned, while_running)
        assert result.name == outcome, f"{job}: {result} {result.output}"
        compare(job, result.output)
        acted_on = {
            "nodes": sorted({int(node) for node in nodes(result)}) if nodes else [],
            "devices": sorted(devices(result)) if devices else [],
            "uses": sorted(uses),
        }
        acted_on |= {"wiring": acted_on["devices"]} if acted_on["devices"] else {}
        targets = {key: sorted(each) for key, each in planned.plan["targets"].items()}
        self._expect(job, "the list of targets", targets, acted_on)
        self.coverage.applied.add(job)
        if any(targets.values()):
            self.coverage.binding.add(job)
        return result

    @contextlib.contextmanager
    def stale(self, *jobs):
        """Plans the jobs before the block, and expects conflicts from those plans after it."""
        plans = {job: self._plan(job) for job in jobs}
        yield
        for job, planned in plans.items():
            self._expect_conflict(job, planned)

    def command_nodes(self, result):
        """The nodes on which the job ran a command."""
        commands = self.client.info(result.job_id)["commands"]
        return {each["node"] for each in commands if each["name"] != "config_change"}

    def _state(self):
        # A record of each look would have the whole configuration, on every node.
        return self.client.config_get("", volatile=True), self.observe()

    def _plan(self, job):
        before = self._state()
        planned = self.client.exec(
            job, self.params(job), dry_run=True, reason=self.reason, timeout=PATIENCE
        )
        assert planned.plan["plan"] == planned.job_id, f"{job}: {planned.plan}"
        self._expect(job, "the state after the dry run", self._state(), before)
        self._expect(job, "the revision of the dry run", planned.revision, None)
        return planned

    def _apply(self, job, planned, while_running=None):
        """Gives only the secret parameters again, so that all others come from the plan."""
        stored = self.client.info(planned.job_id)["parameters"]
        params = self.params(job)
        secrets = {key: params[key] for key in params if _is_commitment(stored.get(key))}
        job_id = self.client.start(job, secrets, plan=planned.job_id)
        if while_running:
            while_running(job_id)
        return self.cluster.result(job_id)

    def _expect_conflict(self, job, planned):
        before = self._state()
        try:
            result = self._apply(job, planned)
        except tiebeam.Conflict:
            ending = "CONFLICT"
        except tiebeam.InvalidParameter as error:
            ending = repr(error)
        else:
            ending = result.name if result.name == "CONFLICT" else repr(result)
            self._expect(job, "the stale plan's nodes", self.command_nodes(result), set())
        self._expect(job, "the state after the stale plan", self._state(), before)
        if self._expect(job, "the end of the stale plan", ending, "CONFLICT"):
            self.coverage.stale.add(job)

    def _expect(self, job, what, seen, expected):
        """Notes a fault and goes on, so that one job does not hide the later ones."""
        if seen != expected:
            self.coverage.faults.append(f"{job}: {what} is {seen}, not {expected}")
        return seen == expected


def _is_commitment(value):
    return isinstance(value, dict) and list(value) == ["secret"] and type(value["secret"]) is str


def _comparable(diff):
    """Drops what differs between two runs: commitments of new secrets, and times."""

    def masked(path, value):
        if _is_commitment(value) or "/".join([path[0], *path[2:]]) in GENERATED:
            return "generated"
        if isinstance(value, dict):
            return {key: masked([*path, key], each) for key, each in value.items()}
        return value

    return [each | {"value": masked(each["path"].split("/"), each.get("value"))} for each in diff]


def _patched(config, change):
    config = copy.deepcopy(config)
    for each in change:
        names = each["path"].split("/")
        *parents, last = (name.replace("~1", "/").replace("~0", "~") for name in names)
        parent = functools.reduce(dict.__getitem__, parents, config)
        if each["op"] == "remove":
            del parent[last]
        else:
            parent[last] = each["value"]
    return config
