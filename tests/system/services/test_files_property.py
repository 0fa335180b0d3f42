"""The way back to good files, in generated histories of two templates and their service.

After any failures, setting the last good value gives the good files. A bad value reaches a working
service at most twice. A template's files have the values of one revision. A watcher's
step ends well only with files that have passed `verify`.

On a server, these rules harm no bystander. A good value arrives although it is of a second cluster,
its backend starts late, the service starts by `--no-reload`, or the server is shut down meanwhile.

The renderer is the real process, and the service is a model. The documented exceptions:
- A kill leaves each file whole, but old or new, until the template's next step.
- Only a watcher limits its tries, since nothing repeats a run by hand or a rollout. A try counts
  if it is not killed, and the service works again afterwards.
- Files are good only once they have passed `reload` and `verify` on this machine.

TIEBEAM_FILES_FACTOR multiplies the number of cases.
"""

import contextlib
import itertools
import os
import random
import shutil
from dataclasses import dataclass, field

import pytest

from lab.render_step import COMMANDS, Step, request_for
from lab.seeds import dice

FACTOR = int(os.environ.get("TIEBEAM_FILES_FACTOR") or 1)
CASES = {"node": 8, "server": 12}
LONG_PARTS = [pytest.param(FACTOR + it, marks=pytest.mark.long) for it in range(10)]
EVENTS = 8
# A value is named after what it does to the service, as in `wrong-7`.
KINDS = [
    "good",
    "invalid",  # It fails `check`.
    "refused",  # It fails `reload`, and the service goes on as it was.
    "fatal",  # It fails `reload`, and ends the service.
    "wrong",  # It fails `verify`.
    "latent",  # It passes all three, but the service cannot start with it.
]
POINTS = "recorded staged staged@2 renamed renamed@2 checked reloaded finished restored restored@2"


def kinds(values):
    return {value.partition("-")[0] for value in values if value}


@dataclass
class Template:
    name: str
    paths: list
    value: str = ""
    last_good: str = ""
    proven: set = field(default_factory=set)
    tries: int = 0
    is_interrupted: bool = False
    # What the files may have after a failure.
    fallbacks: set = field(default_factory=set)
    # What `--no-reload` has written, until `verify` passes.
    unverified: set = field(default_factory=set)

    def texts(self):
        return {path.read_text() if path.exists() else None for path in self.paths}


class Service:
    def __init__(self, templates):
        self.templates = templates
        self.loaded = {template.name: {None} for template in templates}

    def on_disk(self):
        return kinds(text for template in self.templates for text in template.texts())

    def check(self):
        return "invalid" not in self.on_disk()

    def _load(self):
        self.loaded = {template.name: template.texts() for template in self.templates}

    def stop(self):
        self.loaded = None

    def start(self):
        if self.on_disk() <= {"good", "wrong"}:
            self._load()
        return bool(self.loaded)

    def reload(self):
        if not self.loaded or self.on_disk() & {"invalid", "refused"}:
            return False
        self._load()
        if "fatal" in self.on_disk():
            self.stop()
        return bool(self.loaded)

    def verify(self):
        return bool(self.loaded) and "wrong" not in kinds(itertools.chain(*self.loaded.values()))


class Case:
    def __init__(self, folder, place, seed):
        self.folder = folder
        self.is_server = place == "server"
        self.dice = random.Random(seed)
        self.numbers = itertools.count(1)
        self.templates = [Template("a", [folder / "a1", folder / "a2"])]
        self.templates += [Template("b", [folder / "b1"])]
        self.service = Service(self.templates)
        self.verb = self.dice.choice(["reload", "reload", "reload-or-restart", "restart"])
        self.renders_before_start = self.is_server and self.dice.random() < 0.4
        self.is_shutting_down = False
        self.origin = {"cluster": 1, "incarnation": 1, "revision": 1 << 20}
        self.story = [f"a {place} with `systemctl {self.verb}`"]

    def is_calm(self):
        return self.service.verify() and not any(it.is_interrupted for it in self.templates)

    def begin(self, template, mode="watch", crash_at=None, **more):
        number = str(next(self.numbers))
        if self.is_server:
            # The values are never outdated here, so a lower revision counts as a restore at once.
            values = {"origin": self.origin, "is_reread": True}
            more["server"] = {"mode": mode, "template": template.name} | values
        given = (self.folder / "state", template.name, template.paths, template.value)
        return Step(self.folder / number, request_for(*given, **{"job": number} | more), crash_at)

    def command(self, name):
        if name != "reload":
            return getattr(self.service, name)()
        if self.is_shutting_down:
            return False
        if self.verb == "reload" or (self.verb == "reload-or-restart" and self.service.loaded):
            return self.service.reload()
        self.service.stop()
        if self.renders_before_start:
            template = self.dice.choice(self.templates)
            before = template.texts()
            with self.begin(template, "before_start") as step:
                report = step.finish(lambda _: self.service.check())
            assert not report.get("error"), "--no-reload fails inside a restart"
            assert template.texts() == before, "--no-reload writes inside a restart"
        return self.service.start()

    def finish(self, template, step, failing=None, during=lambda _: None):
        """Returns the outcome, and the commands that met the value. `failing` fails once."""
        calls, met = [], set()

        def passes(name):
            during(name)
            has_passed = (name != failing or name in calls) and self.command(name)
            calls.append(name)
            self.story.append(f"    {name} with {template.texts()}: {has_passed}")
            assert len(template.texts()) == 1, "a command meets files of two revisions"
            if template.texts() == {template.value}:
                met.add(name)
            if name == "verify" and has_passed:
                template.proven |= template.texts()
                template.unverified = set()
            return has_passed

        report = step.finish(passes)
        outcome = "killed" if report is None else "failed" if report.get("error") else "ok"
        self.story.append(f"    {outcome} with {template.texts()}: {(report or {}).get('error')}")
        if outcome == "ok" and {"reload", "verify"} <= met and "good" in template.value:
            template.last_good = template.value
        return outcome, met

    def judge(self, template, outcome, mode):
        texts, wanted = template.texts(), {template.value}
        template.fallbacks |= wanted & template.proven
        if outcome == "killed":
            template.is_interrupted = True
            assert kinds(texts) <= set(KINDS), "a kill leaves a part of a file"
            return
        template.is_interrupted = False
        assert len(texts) == 1, "the files have two revisions"
        assert not list(self.folder.glob(f".{template.name}*")), "a staged file is left"
        if outcome == "failed":
            assert texts <= template.fallbacks, "a failure leaves neither old nor proven files"
            template.fallbacks = texts
        elif mode == "before_start":
            assert not template.tries or texts != wanted, "a start takes a value that has failed"
            template.fallbacks |= texts
        else:
            assert texts == wanted, "the step ends well without the files"
            assert mode != "watch" or texts != template.unverified, "the files are not verified"
            loaded = self.service.loaded
            assert not loaded or loaded[template.name] == wanted, "the reload is lost"
            template.fallbacks = wanted

    def run(self, template, mode="watch", crash_at=None, failing=None, **more):
        self.story.append(f"  step of {template.name}: {mode} {crash_at=} {failing=} {more}")
        was_calm, before = self.is_calm(), template.texts()
        with self.begin(template, mode, crash_at, **more) as step:
            outcome, met = self.finish(template, step, failing)
        self.judge(template, outcome, mode)
        if (outcome, mode) == ("ok", "before_start") and before != template.texts():
            template.unverified = template.texts() & {template.value}
        if outcome == "killed" or mode == "before_start":
            return outcome
        if was_calm and not failing:
            if "good" in template.value:
                assert outcome == "ok", "a good value does not reach a working service"
            if "fatal" not in template.value:
                assert self.service.verify(), "a failure leaves the service broken"
            if self.is_server and mode == "watch" and outcome == "failed" and self.is_calm():
                template.tries += "reload" in met
                assert template.tries <= 2, "a bad value reaches the service a third time"
        return outcome

    def set(self, template, value):
        self.story.append(f"{template.name} = {value}")
        template.value, template.tries = value, 0
        self.origin["revision"] += 1

    def set_new(self, template, choices=KINDS):
        self.set(template, f"{self.dice.choice(choices)}-{next(self.numbers)}")

    def deliver(self, template, modes=("watch", "watch", "watch", "once")):
        """One step with a random fault, and what a watcher or a rollout does next."""
        crash = {"crash_at": self.dice.choice(POINTS.split())}
        fault = self.dice.choice(
            [{}, {}, {}, crash, crash, {"failing": self.dice.choice(COMMANDS)}]
        )
        job, before = f"11.{next(self.numbers)}", template.fallbacks.copy()
        mode = self.dice.choice(modes)
        outcome = self.run(template, mode, job=job, force=self.dice.random() < 0.2, **fault)
        if self.is_server:
            for _ in range(self.dice.choice([0, 1, 3])):
                if outcome != "ok":
                    outcome = self.run(template)
        elif self.dice.random() < (0.7 if outcome == "killed" else 0.2):
            template.fallbacks |= set() if outcome == "failed" else before
            self.restore(template, job)

    def restore(self, template, job):
        self.story.append(f"  the rollout restores {template.name}")
        with self.begin(template, step="restore", job=job) as step:
            self.finish(template, step)
        self.judge(template, "failed", None)

    def change(self, template):
        self.set_new(template, [*KINDS, "wrong", "latent", "latent"])
        self.deliver(template)
        if template.tries and self.dice.random() < 0.5:
            self.deliver(template, modes=["once"])

    def undo(self, template):
        self.set(template, template.last_good)
        self.deliver(template)

    def stop(self, _):
        self.story.append("the service stops")
        self.service.stop()

    def restart(self, _):
        self.story.append("the service restarts")
        self.service.stop()
        for template in self.templates if self.renders_before_start else []:
            self.run(template, "before_start")
        self.service.start()

    def change_both(self, first):
        """The second watcher wakes during a command of the first. On nodes, jobs take turns."""
        if not (self.is_server and self.is_calm()):
            return
        [second] = [it for it in self.templates if it is not first]
        self.set_new(first, ["invalid", "refused", "wrong"])
        self.set_new(second, ["good"])
        with contextlib.ExitStack() as stack:
            steps = []

            def wake(_):
                if not steps:
                    steps.append(stack.enter_context(self.begin(second)))
                # A slow machine can only miss an overlap.
                assert not steps[0].speaks_within(0.02), "two templates do not take turns"

            outcome, _ = self.finish(first, stack.enter_context(self.begin(first)), during=wake)
            self.judge(first, outcome, "watch")
            assert self.finish(second, steps[0])[0] == "ok", "the other template's value fails it"
            self.judge(second, "ok", "watch")

    def boot(self, template):
        """The service starts by `--no-reload` with a new value. The watcher may be quicker."""
        self.story.append("the server boots")
        self.service.stop()
        if self.run(template, "before_start") == "ok":
            assert template.texts() == {template.value}, "a start misses a new value"
        for _ in range(self.dice.choice([0, 0, 1, 2])):
            self.run(template)
        self.service.start()
        self.run(template)

    def start_with_change(self, template):
        self.set_new(template, ["good", "good", "wrong"])
        self.boot(template)

    def move(self, template):
        self.story.append("the server asks another cluster, which has a lower revision")
        cluster, revision = self.origin["cluster"] + 1, self.origin["revision"] // 2
        self.origin = {"cluster": cluster, "incarnation": 1, "revision": revision}
        for each in self.templates:
            self.set_new(each, ["good"])
        self.dice.choice([self.boot, self.run])(template)

    def start_backend_late(self, template):
        if not self.is_calm():
            return
        self.set_new(template, ["good"])
        for _ in range(3):
            self.run(template, failing="verify")
        self.story.append("the backend is up, and `template release --retry` runs")
        self.origin["revision"] += 1
        self.origin["retried"] = self.origin["revision"]
        for each in self.templates:
            each.tries = 0
        assert self.run(template) == "ok", "a retry does not end the give-up"

    def shut_down(self, template):
        """The service stops during a step, and systemd starts nothing any more."""
        if not self.is_calm():
            return
        self.set_new(template, ["good"])
        command = self.dice.choice(["reload", "verify"])
        self.story.append(f"  step of {template.name}, with a shutdown before {command}")

        def stop(name):
            if name == command:
                self.is_shutting_down = True
                self.service.stop()

        with self.begin(template) as step:
            outcome, _ = self.finish(template, step, during=stop)
        self.judge(template, outcome, "watch")
        self.is_shutting_down = False
        self.boot(template)
        assert template.texts() == {template.value}, "a shutdown takes a good value back"

    def bystanders(self):
        return [self.move, self.start_backend_late, self.start_with_change, self.shut_down]

    def recover(self):
        for template in self.templates:
            self.set(template, template.last_good)
        # The first may fail on the files that the second still has.
        failed = [it for it in self.templates if self.run(it) != "ok"]
        for template in failed:
            job = f"11.{next(self.numbers)}"
            if self.run(template, job=job) == "failed" and not self.is_server:
                self.restore(template, job)
        for template in self.templates:
            assert template.texts() == {template.last_good}, "the good value misses the files"
        assert self.service.loaded or self.service.start()
        for template in failed:
            assert self.run(template) == "ok", "the step fails although the service is back"
        assert self.service.loaded == {it.name: {it.last_good} for it in self.templates}

    def install(self):
        for template in self.templates:
            self.set_new(template, ["good"])
        for template in self.templates:
            self.run(template)

    def play(self):
        self.install()
        events = {self.change: 9, self.undo: 2, self.stop: 1, self.restart: 2, self.change_both: 1}
        events |= dict.fromkeys(self.bystanders() if self.is_server else [], 1)
        count = self.dice.randint(2, EVENTS)
        for event in self.dice.choices(list(events), list(events.values()), k=count):
            event(self.dice.choices(self.templates, [3, 1])[0])
        if self.dice.random() < 0.5:
            self.restart(None)
        self.recover()


@pytest.mark.parametrize("part", [*range(FACTOR), *LONG_PARTS])
@pytest.mark.parametrize("place", CASES)
def test_the_good_files_come_back_and_a_bad_value_is_given_up(tmp_path, place, part):
    for _ in range(CASES[place]):
        case = Case(tmp_path / "case", place, dice().getrandbits(64))
        (case.folder / "state").mkdir(parents=True)
        try:
            case.play()
        except AssertionError:
            print("\n".join(case.story))
            raise
        shutil.rmtree(case.folder)


def test_each_bystander_gets_its_value(tmp_path):
    """The few generated cases of the full tier may miss one."""
    (tmp_path / "state").mkdir()
    case = Case(tmp_path, "server", dice().getrandbits(64))
    try:
        case.install()
        for event in case.bystanders():
            event(case.templates[0])
            case.recover()
    finally:
        print("\n".join(case.story))


def test_two_templates_come_back_from_a_start_with_bad_values(tmp_path):
    (tmp_path / "state").mkdir()
    case = Case(tmp_path, "server", 0)
    case.verb, case.renders_before_start = "reload", True
    for template in case.templates:
        case.set_new(template, ["good"])
        case.run(template)
        case.set_new(template, ["wrong"])
    case.restart(None)
    case.recover()
