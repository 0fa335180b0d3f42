"""Compares the outputs of jobs with `tests/released/VERSION/outputs.txt`.

A line has a subject and its terms. A subject is a job. Where a job has several forms of output, a
second word names the form, so that a key of one form cannot stand in for that of another.

| term | means |
|---|---|
| `.:array` | the type of the whole output |
| `last/job:string` | a key and its type. The value may also be null |
| `last` | a key that was null, or that has a user's value |
| `*` in a path | an item of a list, or a key such as a node's id or a device's name |
| `%20` in a path | a space, as in a URL |

An output may gain terms. One test promises a subject with `@holds`, and passes its output to
`compare`. With `TIEBEAM_RECORD=VERSION`, each test that passes adds its missing lines there:

    TIEBEAM_RECORD=VERSION TIEBEAM_BIN_DIR=ITS-PROGRAMS tests/system/run -m 'outputs and not long'

Read the new keys before you commit them. Those that come only in some runs, and maps with a user's
keys, belong in `output_paths.py`.
"""

import fcntl
import functools
import os
from collections import defaultdict
from pathlib import Path
from urllib.parse import quote

import pytest

from .output_paths import MAPS, MAY_BE_EMPTY, UNSTEADY, USER_VALUES

RELEASED = Path(__file__).parents[2] / "released"
TYPES = {
    bool: "boolean",
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}

_seen = {}


def recording():
    """The release that this run records, if any."""
    return os.environ.get("TIEBEAM_RECORD")


def job_of(subject):
    return subject.split()[0]


def parse(text):
    lines = (line.partition(":") for line in text.splitlines())
    return {subject: words.split() for subject, _, words in lines}


def releases():
    """The terms of each subject, by release."""
    found = {}
    for path in sorted(RELEASED.glob("*/outputs.txt")):
        with path.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH)
            found[path.parent.name] = parse(file.read())
    return found


def _is_in(table, subject, path):
    return path in f"{table.get(job_of(subject), '')} {table.get(subject, '')}".split()


def shape(subject, output):
    """The types at each path of an output. Null and a user's value have none."""
    types = defaultdict(set)

    def walk(path, value):
        if _is_in(UNSTEADY, subject, path):
            return
        found = types[path]
        if value is None or _is_in(USER_VALUES, subject, path):
            return
        found.add(TYPES[type(value)])
        prefix = "" if path == "." else f"{path}/"
        if isinstance(value, list):
            for item in value:
                walk(f"{prefix}*", item)
        elif isinstance(value, dict):
            for key, item in value.items():
                is_data = key.isdigit() or _is_in(MAPS, subject, path)
                walk(prefix + ("*" if is_data else quote(key, safe="$")), item)

    walk(".", output)
    return dict(types)


def terms_of(types):
    for path, kinds in sorted(types.items()):
        yield from (f"{path}:{kind}" for kind in sorted(kinds))
        if not kinds and path != ".":
            yield path


def losses(subject, terms, types):
    for term in terms:
        path, _, kind = term.partition(":")
        if path not in types:
            yield f"the output of {subject} has lost the key {path}"
        elif kind and kind not in types[path] and (types[path] or path == "."):
            now = " or ".join(sorted(types[path])) or "null"
            yield f"the output of {subject} has {now} at {path}, not {kind}"


def compare(subject, output):
    """Notes an output, which `holds` compares at the test's end, and returns it."""
    _seen.setdefault(subject, shape(subject, output))
    return output


def holds(*subjects):
    """Fails the test unless it has an output of each subject, with all that was released."""

    def decorate(test):
        @functools.wraps(test)
        def checked(**fixtures):
            _seen.clear()
            try:
                test(**fixtures)
            finally:
                # A lost key may break the test itself, with a message that names no job.
                assert_no_loss({each: _seen[each] for each in subjects if each in _seen})
            assert not (left := set(subjects) - set(_seen)), f"no output was compared: {left}"
            if version := recording():
                _record(RELEASED / version / "outputs.txt", subjects)

        checked.subjects = [*getattr(test, "subjects", []), *subjects]
        return pytest.mark.outputs(checked)

    return decorate


def assert_no_loss(shapes):
    lost = [
        f"{loss} (released in {version})"
        for version, released in releases().items()
        for subject, types in shapes.items()
        for loss in losses(subject, released.get(subject, []), types)
    ]
    assert not lost, "\n".join(lost)


def empty_paths(subject, types):
    """The lists and maps whose items a recording would miss."""
    parents = {path.rpartition("/")[0] or "." for path in types if path != "."}
    for path, kinds in types.items():
        is_excused = _is_in(MAY_BE_EMPTY, subject, path) or _is_in(UNSTEADY, subject, f"{path}/*")
        if kinds & {"array", "object"} and path not in parents and not is_excused:
            yield f"{subject} {path}"


def _record(path, subjects):
    empty = [found for each in subjects for found in empty_paths(each, _seen[each])]
    assert not empty, f"give these an item, or list them in MAY_BE_EMPTY: {empty}"
    with path.open("a+") as file:
        # The workers of one run share the file.
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        lines = {each: terms_of(_seen[each]) for each in subjects} | parse(file.read())
        file.truncate(0)
        for subject in sorted(lines):
            print(f"{subject}:", *lines[subject], file=file)
