"""Writes a changed history anew, as root on one node could: every hash in it is right."""

import json
import shutil

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from forensics.evidence import (
    ZERO,
    canonical,
    digest_of,
    first_link,
    second_link,
    sha256,
    signed_bytes,
)

# The ways to deal with a checkpoint whose link is no longer the computed one.
TREATMENTS = ["unchanged", "deleted", "new link", "own keys"]

_KEY = ec.generate_private_key(ec.SECP256R1())
_PUBLIC_KEY = _KEY.public_key().public_bytes(
    serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
)


class Entry:
    """A record with the `type` and `time` of its line in a bundle."""

    def __init__(self, line):
        self.type, self.time, self.record = line["type"], line["time"], line["record"]
        self.canonical, self.digest = canonical(self.record), digest_of(self.record)

    def with_record(self, record):
        return Entry({"type": self.type, "time": self.time, "record": record})


def edit(entries, at):
    edited = entries[at].with_record(entries[at].record | {"user": "mallory"})
    return [*entries[:at], edited, *entries[at + 1 :]]


def remove(items, at):
    return [*items[:at], *items[at + 1 :]]


def swap(items, at):
    return [*items[:at], items[at + 1], items[at], *items[at + 2 :]]


def cut(items, at):
    return items[:at]


def _treat(signed, links, treatment):
    index = min(signed["checkpoint"]["index"], len(links) - 1)
    if treatment == "unchanged" or signed["checkpoint"]["link"] == links[index]:
        return signed
    if treatment == "deleted":
        return None
    checkpoint = signed["checkpoint"] | {"index": index, "link": links[index]}
    if treatment == "new link":
        return signed | {"checkpoint": checkpoint}
    checkpoint["voters"] = dict.fromkeys(checkpoint["voters"], _PUBLIC_KEY.hex())
    signature = _KEY.sign(signed_bytes(checkpoint), ec.ECDSA(hashes.SHA256())).hex()
    return {"checkpoint": checkpoint, "signatures": dict.fromkeys(checkpoint["voters"], signature)}


class Forgery:
    """`closing` is the checkpoint of the last entry, whose own event is not among the entries."""

    def __init__(self, header, entries, closing=None, treatment="unchanged"):
        self.header, self.entries, self.links, self.checkpoints = header, [], [ZERO], []
        for entry in entries:
            if entry.record.get("event") == "checkpoint":
                signed = {name: entry.record[name] for name in ("checkpoint", "signatures")}
                signed = _treat(signed, self.links, treatment)
                self.checkpoints += [signed] if signed else []
                other = {"event": "master", "format": 1, "time": entry.time}
                entry = entry.with_record(entry.record | signed if signed else other)
            self.entries.append(entry)
            self.links.append(second_link(self.links[-1], entry.digest))
        if closing and (signed := _treat(closing, self.links, treatment)):
            self.checkpoints.append(signed)

    def write(self, form, folder):
        """Returns the path of a "bundle" or a "folder" below `folder`."""
        path = folder / form
        (self._write_bundle if form == "bundle" else self._write_folder)(path)
        return path

    def _write_bundle(self, path):
        header = {name: value for name, value in self.header.items() if name != "digest"}
        header["to"] = len(self.entries)
        lines = [canonical(header | {"digest": sha256(canonical(header))})]
        for index, entry in enumerate(self.entries, 1):
            start = {"index": index, "type": entry.type, "time": entry.time, "digest": entry.digest}
            lines.append(json.dumps(start).encode()[:-1] + b',"record":' + entry.canonical + b"}")
        lines.append(canonical({"type": "checkpoints", "checkpoints": self.checkpoints}))
        path.write_bytes(b"".join(line + b"\n" for line in lines))

    def _write_folder(self, folder):
        shutil.rmtree(folder, ignore_errors=True)
        day = folder / self.entries[0].time[:10].replace("-", "/")
        day.mkdir(parents=True)
        chain, proof, previous = [], [], ZERO
        for index, entry in enumerate(self.entries, 1):
            this = first_link(previous, entry.canonical)
            place = {"index": index, "previous": previous, "this": this}
            job = entry.record.get("job")
            chain.append(place | {"kind": entry.record["kind"] if job else "unknown", "job": job})
            proof.append(
                {"index": index, "previous": self.links[index - 1], "digest": entry.digest}
            )
            if job:
                # JSON is YAML.
                text = json.dumps(entry.record | {"chain": place}, ensure_ascii=False)
                (day / f"{job}.yaml").write_bytes(text.encode())
            previous = this
        bounds = {"files_from": 1, "files_to": len(chain), "reads_from": 0}
        for path, lines in [
            (day / "chain.jsonl", chain),
            (day / "proof.jsonl", proof),
            (folder / "checkpoints.jsonl", self.checkpoints),
            (folder / "bounds.json", [bounds]),
        ]:
            path.write_text("".join(json.dumps(line) + "\n" for line in lines))
