"""No job's output goes unchecked, and the comparison notices what would break a script."""

import importlib
from collections import Counter

import pytest

from lab import outputs

# The files with tests that use `@holds` or `@covers`.
MODULES = [
    "change_control.test_examples_of_actions",
    "change_control.test_examples_of_changes",
    "change_control.test_examples_of_reads",
    "databases.test_import",
]
NOT_ALWAYS_RUN = {"long", "bench", "released", "skip", "skipif", "xfail"}


def markers(owner):
    marks = getattr(owner, "pytestmark", [])
    return {mark.name for mark in (marks if isinstance(marks, list) else [marks])}


@pytest.fixture(scope="module")
def held():
    """The number of tests in the full tier that hold each subject."""
    subjects = Counter()
    for module in map(importlib.import_module, MODULES):
        for name, test in vars(module).items():
            if name.startswith("test_") and not NOT_ALWAYS_RUN & (markers(module) | markers(test)):
                subjects.update(getattr(test, "subjects", []))
    return subjects


def test_one_test_holds_each_released_line(held):
    released = {subject for lines in outputs.releases().values() for subject in lines}
    assert released, "no release has outputs.txt"
    assert not {subject: held[subject] for subject in {*released, *held} if held[subject] != 1}


def test_the_next_release_can_record_every_job(held, make_cluster):
    assert set(make_cluster().client.call("job_list", [])) == set(map(outputs.job_of, held))


def test_a_recording_has_every_job_of_its_release():
    for version, lines in outputs.releases().items():
        jobs = outputs.parse((outputs.RELEASED / version / "jobs.txt").read_text())
        assert set(jobs) == set(map(outputs.job_of, lines)), version


@pytest.mark.parametrize(
    ("released", "today", "loss"),
    [
        ({"a": 1}, {"a": 1.5, "b": 2}, None),
        ({"a": 1}, {"a": None}, None),
        ({"a": None}, {"a": "x"}, None),
        (None, {"a": 1}, None),
        ({"11": {"a": 1}}, {"12": {"a": 1}}, None),
        ([{"a": {"b": 1}}], [{"a": {"c": 1}}], "has lost the key */a/b"),
        ({"a": None}, {}, "has lost the key a"),
        ({"a": {"b": 1}}, {"a": None}, "has lost the key a/b"),
        ({"a b": [1]}, {"a b": []}, "has lost the key a%20b/*"),
        ({"a": 1}, {"a": True}, "has boolean at a, not number"),
        ([1], {"11": 1}, "has object at ., not array"),
        ("x", None, "has null at ., not string"),
    ],
)
def test_the_comparison(released, today, loss):
    terms = outputs.terms_of(outputs.shape("job", released))
    found = list(outputs.losses("job", terms, outputs.shape("job", today)))
    assert found == ([f"the output of job {loss}"] if loss else [])


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda: None, "no output was compared: {'db_failover'}"),
        (lambda: outputs.compare("db_failover", {}), "db_failover has lost the key to"),
        (lambda: outputs.compare("db_failover", {})["to"], "db_failover has lost the key to"),
    ],
)
def test_a_broken_promise_fails_the_test(body, message):
    @outputs.holds("db_failover")
    def test():
        body()

    with pytest.raises(AssertionError, match=message):
        test()
