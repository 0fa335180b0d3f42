"""A verifier that follows `daemon/docs/evidence.md` and shares no code with the product.

`openssl` checks the signatures.
"""

import hashlib
import json
import tempfile
from decimal import Decimal
from pathlib import Path

import yaml

from forensics.commands import parse_lines, run
from lab.cluster import need

ZERO = "sha256:" + "00" * 32
ERASABLE = ("output", "output_sha256", "result_desc", "result_output", "result_warnings", "salt")


class _JobFileLoader(yaml.SafeLoader):
    """A plain scalar that looks like a time is text."""


_JobFileLoader.add_constructor("tag:yaml.org,2002:timestamp", yaml.SafeLoader.construct_yaml_str)


def _number(value):
    """ECMAScript's shortest form of a float."""
    if value == 0:
        return "0"
    shortest = Decimal(repr(value)).normalize()
    return format(shortest, "f" if 1e-6 <= abs(value) < 1e21 else "e")


def _text(value):
    if isinstance(value, dict):
        names = sorted(value, key=lambda name: name.encode("utf-16-be"))
        return "{" + ",".join(f"{_text(name)}:{_text(value[name])}" for name in names) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_text, value)) + "]"
    return _number(value) if isinstance(value, float) else json.dumps(value, ensure_ascii=False)


def canonical(value):
    return _text(value).encode()


def sha256(*parts):
    return "sha256:" + hashlib.sha256(b"".join(parts)).hexdigest()


def _raw(text):
    return bytes.fromhex(text.removeprefix("sha256:"))


def _hashed_part(part):
    if not isinstance(part, dict) or "salt" not in part or "erasable" in part:
        return part
    taken = {name: value for name, value in part.items() if name in ERASABLE}
    rest = {name: value for name, value in part.items() if name not in ERASABLE}
    return rest | {"erasable": sha256(canonical(taken))}


def digest_of(record):
    parts = {name: _hashed_part(record[name]) for name in ("command", "result") if name in record}
    if "commands" in record:
        parts["commands"] = [_hashed_part(part) for part in record["commands"]]
    return sha256(canonical(record | parts))


def first_link(previous, canonical_record):
    return sha256(b"tiebeam record 1\0", _raw(previous), canonical_record)


def second_link(previous, digest):
    return sha256(b"tiebeam record 2\0", _raw(previous), _raw(digest))


def signed_bytes(checkpoint):
    return b"tiebeam checkpoint 1\0" + canonical(checkpoint)


def openssl_accepts(checkpoint, key, signature):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "key").write_bytes(bytes.fromhex(key))
        (folder / "signature").write_bytes(bytes.fromhex(signature))
        (folder / "message").write_bytes(signed_bytes(checkpoint))
        argv = [need("openssl"), "dgst", "-sha256", "-keyform", "DER", "-verify", folder / "key"]
        argv += ["-signature", folder / "signature", folder / "message"]
        return run(argv, status=None).returncode == 0


def check_checkpoints(checkpoints, links):
    """Each must sign its computed link, by a majority of the keys that the one before it names."""
    allowed = None
    for signed in checkpoints:
        checkpoint = signed["checkpoint"]
        assert checkpoint["link"] == links[checkpoint["index"]], signed
        keys = checkpoint["voters"] | (allowed or {})
        for node, signature in signed["signatures"].items():
            assert openssl_accepts(checkpoint, keys[node], signature), (node, signed)
        assert signed["signatures"], signed
        if allowed:
            assert 2 * len(allowed.keys() & signed["signatures"].keys()) > len(allowed), signed
        allowed = checkpoint["voters"]


def _lines(folder, name):
    texts = (path.read_text() for path in folder.rglob(name))
    return sorted(parse_lines("".join(texts)), key=lambda line: line["index"])


def check_folder(folder):
    """Checks a whole history in which nothing is pruned or erased. Returns its checkpoints."""
    chain = _lines(folder, "chain.jsonl")
    proof = _lines(folder, "proof.jsonl")[: len(chain)]
    for lines in (chain, proof):
        assert [line["index"] for line in lines] == list(range(1, len(chain) + 1))
    assert [line["previous"] for line in chain] == [ZERO, *(line["this"] for line in chain[:-1])]
    links = [ZERO]
    for line in proof:
        assert line["previous"] == links[-1], line
        links.append(second_link(links[-1], line["digest"]))

    filed = set()
    for path in folder.rglob("[!.]*.yaml"):
        record = yaml.load(path.read_bytes(), _JobFileLoader)
        place = record.pop("chain")
        record.pop("addenda", None)
        line = chain[place["index"] - 1]
        assert path.stem == record["job"] == line["job"]
        assert place == {name: line[name] for name in ("index", "previous", "this")}
        assert first_link(line["previous"], canonical(record)) == line["this"], path
        assert digest_of(record) == proof[place["index"] - 1]["digest"], path
        filed.add(place["index"])
    bounds = json.loads((folder / "bounds.json").read_text())
    for line in chain[bounds["files_from"] - 1 : bounds["files_to"]]:
        assert line["index"] in filed or line["kind"] not in ("read", "modify", "act"), line

    checkpoints = parse_lines((folder / "checkpoints.jsonl").read_text())
    check_checkpoints(checkpoints, links)
    return checkpoints


def check_bundle(lines):
    """Checks a bundle that begins with record 1. Returns the checkpoints of its last line."""
    header, *records, last = lines
    links = [header["previous"]]
    for index, line in enumerate(records, 1):
        assert line["index"] == index
        links.append(second_link(links[-1], digest_of(line["record"])))
    check_checkpoints(last["checkpoints"], links)
    return last["checkpoints"]
