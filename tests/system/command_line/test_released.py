"""Everything that a release offered to scripts is still offered.

The lists are `tests/released/VERSION/*.txt`. A line has a subject, such as a job, and its terms:

| term | means |
|---|---|
| `name` | a parameter, flag, label or attribute |
| `--name=` | a flag that takes a value |
| `$1`, `$1...` | the first argument of a command, and that it may be repeated |
| `(name)` | a base class, or whether a function is `async` |
| `name:string` | a type that `name` accepts |
| `name=fast` | a value that it accepts |
| `name~5` | its default |
| `0:name` | its position |
| `!a,b` | callers must give `a` or `b` |

A subject may gain any term except a requirement. `TIEBEAM_RECORD=VERSION` writes a new release's
lists.
"""

import builtins
import enum
import inspect
import os
import re
import ssl
import subprocess
from collections import defaultdict
from pathlib import Path

import httpx
import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, program

RELEASED = Path(__file__).parents[2] / "released"
# Each deliberate break, with words of its upgrade step in the changelog.
BREAKS = {}
JSON_TYPES = ["array", "boolean", "number", "object", "string"]
# The OpenAPI document has only the routes below /api/v1.
OTHER_ROUTES = """
    / /rpc /rpc2 /RPC2 /rest /join /ws /master /is_master /db/NAME/primary /health/live
    /health/ready /metrics /console/ /files/SERVICE/BUCKET/PATH
"""
# The help has an entry for each flag and argument: its syntax, then a description that may wrap.
HELP_ENTRY = re.compile(r"^(?: {2}| {6})([-<\[]\S*(?: \S+)*)(.*(?:\n {8}.*)*)", re.M)
PROTOCOL_METHODS = re.compile(r"__(a?enter|a?exit|call|getattr|getitem|iter|bool)__")


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def value_terms(name, schema):
    types = schema.get("type", "object" if "anyOf" in schema else JSON_TYPES)
    types = [types] if isinstance(types, str) else types
    yield from (f"{name}:{kind}" for kind in types)
    if "number" in types:
        yield f"{name}:integer"
    yield from (f"{name}={value}" for value in schema.get("enum", []))


def object_terms(schema):
    for name, member in schema.get("properties", {}).items():
        yield from value_terms(name, member)
    yield from (f"!{name}" for name in schema.get("required", []))
    for choice in schema.get("allOf", []):
        yield "!" + ",".join(each["required"][0] for each in choice["anyOf"])


def methods(cluster):
    for name in cluster.client.call("system.listMethods"):
        yield name, []
    for method in cluster.client.call("rpc.discover")["methods"]:
        for position, param in enumerate(method["params"]):
            name = param["name"]
            # The only choices are the names of jobs, which have their own list.
            schema = param["schema"] | {"enum": []}
            yield method["name"], [f"{position}:{name}", *value_terms(name, schema)]
            if "properties" in schema:
                yield f"{method['name']} {name}", object_terms(schema)


def jobs(cluster):
    for name, schema in cluster.client.call("rpc.discover")["components"]["schemas"].items():
        # The names with capitals describe results.
        if name.islower():
            yield name, object_terms(schema)


def https(cluster):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    return httpx.Client(base_url=cluster.nodes[0].url, verify=tls, **options)


def routes(cluster):
    with https(cluster) as http:
        for path in OTHER_ROUTES.split():
            # No route takes TRACE, so each one answers with the methods that it allows.
            for verb in re.findall(r"\w+", http.request("TRACE", path).headers.get("allow", "")):
                yield f"{verb} {path}", []
        document = http.get("/api/v1/openapi.json").json()
    for path, operations in document["paths"].items():
        for verb, operation in operations.items():
            params = operation["parameters"]
            schema = {
                "properties": {param["name"]: param["schema"] for param in params},
                "required": [param["name"] for param in params if param["required"]],
            }
            yield f"{verb.upper()} /api/v1{path}", object_terms(schema)


def metrics(cluster):
    # A labelled counter appears only after its first increment.
    cluster.output("node_list")
    with https(cluster) as http:
        text = http.get("/metrics").text
    for name, labels in re.findall(r"^(tiebeam_\w+)(.*)", text, re.M):
        yield name, re.findall(r'(\w+)="', labels)


def settings(cluster):
    text = (cluster.nodes[0].data / "tiebeamd.yaml").read_text()
    section = ""
    for block in text.split("\n\n"):
        if header := re.match(r"#?(\w+):\n", block):
            section = header[1] + "."
        if key := re.search(r"\((.+); (TIEBEAMD_\w+)\)\n#?( *)(\w+):", block):
            when, variable, indent, name = key.groups()
            terms = [variable, "reloadable"] if when == "changes live" else [variable]
            yield section + name if indent else name, terms


def help_terms(text):
    usage = re.search(r"^Usage: (.*)", text, re.M)[1]
    yield from (f"!{flag}" for flag in re.findall(r" (--[\w-]+)", usage))
    for choice in re.findall(r" <(--.*\|.*)>", usage):
        yield "!" + ",".join(re.findall(r"--[\w-]+", choice))
    if "<COMMAND>" in usage:
        yield "!COMMAND"
    position = 0
    for head, about in HELP_ENTRY.findall(text):
        if head.startswith("-"):
            flags = re.findall(r"(?<!\S)-[\w-]+", head)
            yield from (f"{flag}=" for flag in flags if "<" in head)
            yield from (flag for flag in flags if " <" not in head)
            name = flags[-1]
        else:
            position += 1
            name = f"${position}"
            yield name
            if head.startswith("<"):
                yield f"!{name}"
        if head.endswith("..."):
            yield f"{name}..."
        about = " ".join(about.split())
        yield from (f"{name}~{value}" for value in re.findall(r"\[default: (\S+)]", about))
        for values in re.findall(r"\[possible values: (.*?)]", about):
            yield from (f"{name}={value}" for value in values.split(", "))


def command_tree(name, *words):
    text = subprocess.check_output([program(name), *words, "-h"], text=True, timeout=PATIENCE)
    yield " ".join([name, *words]), help_terms(text)
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for word, about in re.findall(r"^  (\S+) *(.*)", listing, re.M):
        # The `help` that clap adds takes no `-h`.
        if not about.startswith("Print this message"):
            yield from command_tree(name, *words, word)


def commands(_):
    for name in ("tiebeam", "tiebeamd"):
        yield from command_tree(name)
        # The help hides this command, which package builds call.
        yield from command_tree(name, "man-pages")


def signature_terms(function):
    yield "(async)" if inspect.iscoroutinefunction(function) else "(sync)"
    params = inspect.signature(function).parameters.values()
    for position, param in enumerate(each for each in params if each.name not in ("self", "_cls")):
        if param.kind in (param.VAR_POSITIONAL, param.VAR_KEYWORD):
            yield "*" if param.kind == param.VAR_POSITIONAL else "**"
            continue
        if param.kind != param.KEYWORD_ONLY:
            yield f"{position}:{param.name}"
        if param.kind != param.POSITIONAL_ONLY:
            yield param.name
        if param.default is param.empty:
            yield f"!{param.name}"
        elif isinstance(param.default, int | float | str | tuple | None):
            yield f"{param.name}~{param.default!r}".replace(" ", "")


def class_subjects(name, kind):
    ours = [base for base in kind.__mro__ if base.__module__.startswith("tiebeam")]
    public = (*tiebeam.__all__, *dir(builtins))
    yield name, [f"({base.__name__})" for base in kind.__mro__[1:-1] if base.__name__ in public]
    if issubclass(kind, enum.Enum):
        yield name, [f"{member.name}={member.value}" for member in kind]
        return
    yield name, [f"!{key}" for key in getattr(kind, "__required_keys__", [])]
    for base in ours:
        assigned = re.findall(r"self\.(\w+)(?::.*)? = ", inspect.getsource(base))
        for member in [*vars(base), *inspect.get_annotations(base), *assigned]:
            value = getattr(kind, member, None)
            if member in ("__init__", "__new__"):
                yield f"{name}()", signature_terms(value)
            elif PROTOCOL_METHODS.fullmatch(member):
                yield name, [member]
            elif member.startswith("_"):
                continue
            elif inspect.isfunction(value) or inspect.ismethod(value):
                yield f"{name}.{member}()", signature_terms(value)
            else:
                yield name, [member]


def python(_):
    for name in tiebeam.__all__:
        yield name, []
        if inspect.isclass(value := getattr(tiebeam, name)):
            yield from class_subjects(name, value)


def requirements(terms):
    return [set(term[1:].split(",")) for term in sorted(terms) if term.startswith("!")]


def breaking_changes(recorded, today):
    for line in recorded.splitlines():
        subject, _, words = line.partition(":")
        if subject not in today:
            yield f"{subject} is gone"
            continue
        terms = set(words.split())
        lost = sorted(terms - today[subject])
        yield from (f"{subject} has lost {term}" for term in lost if not term.startswith("!"))
        for choices in requirements(today[subject]):
            if not any(released <= choices for released in requirements(terms)):
                yield f"{subject} now requires {' or '.join(sorted(choices))}"


@pytest.mark.parametrize("interface", [methods, jobs, routes, metrics, settings, commands, python])
def test_released_scripts_still_work(cluster, interface):
    today = defaultdict(set)
    for subject, terms in interface(cluster):
        today[subject].update(terms)
    name = f"{interface.__name__}.txt"
    if version := os.environ.get("TIEBEAM_RECORD"):
        with (RELEASED / version / name).open("x") as file:
            for subject in sorted(today):
                print(f"{subject}:", *sorted(today[subject]), file=file)
    recorded = "".join(path.read_text() for path in RELEASED.glob(f"*/{name}"))
    assert recorded, f"no release has {name}"
    changelog = (RELEASED.parents[1] / "CHANGELOG.md").read_text()
    announced = [change for change, step in BREAKS.items() if step in changelog]
    broken = [change for change in breaking_changes(recorded, today) if change not in announced]
    assert not broken, "\n".join(broken)
