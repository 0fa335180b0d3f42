"""Each change of a signed history is found with a known checkpoint, and its place is named."""

import contextlib
import json
import re
from types import SimpleNamespace

import pytest

from forensics.commands import (
    ALLOW_SHELL,
    copy_folder,
    offline,
    problems,
    save_bundle,
    save_checkpoint,
    script,
    verify,
)
from forensics.forgery import TREATMENTS, Entry, Forgery, cut, edit, remove, swap
from lab.records import wait_for_record
from lab.shell import Shell

forms = pytest.mark.parametrize("form", ["folder", "bundle"])
STRETCH = re.compile(
    r"checkpoint of record (\d+) .* changed between .* (?:that of record (\d+)|the start)"
)


@pytest.fixture(scope="module")
def history(make_module_cluster):
    """A folder and a bundle of three voters. `known` signs the records up to `signed_to`."""
    cluster = make_module_cluster(3, settings=ALLOW_SHELL)
    known, folder, bundle = (cluster.folder / name for name in ("known", "jobs", "bundle"))
    wait_for_record(cluster, cluster.client.config_set("app/port", 80, reason='Größe "1"').job_id)
    earlier = save_checkpoint(cluster, known)
    cluster.exec("command_run", script("echo no space; exit 1"))
    wait_for_record(cluster, cluster.client.config_set("app/port", 81).job_id)
    signed = save_checkpoint(cluster, known)
    wait_for_record(cluster, cluster.client.config_set("app/port", 82).job_id)
    header, *lines, last = save_bundle(cluster, bundle)
    closing = last["checkpoints"][-1]
    copy_folder(cluster.nodes[1], folder, closing)
    for path in (folder, bundle):
        verify(path, known)
    both_known = cluster.folder / "both"
    both_known.write_text(f"{json.dumps(earlier)}\n{json.dumps(signed)}\n")
    return SimpleNamespace(
        known=known,
        both_known=both_known,
        folder=folder,
        bundle=bundle,
        earlier=earlier["checkpoint"]["index"],
        signed_to=signed["checkpoint"]["index"],
        header=header,
        entries=[Entry(line) for line in lines],
        closing=closing,
    )


@contextlib.contextmanager
def replaced(path, content):
    """Gives a file another content for a while. None removes it."""
    original = path.read_bytes()
    path.unlink() if content is None else path.write_bytes(content)
    try:
        yield
    finally:
        path.write_bytes(original)


def change_digit(line, before):
    """Changes the character that follows `before`."""
    at = line.index(before) + len(before)
    return line[:at] + (b"1" if line[at : at + 1] == b"0" else b"0") + line[at + 1 :]


def edit_after(before):
    return lambda lines, at: [*lines[:at], change_digit(lines[at], before), *lines[at + 1 :]]


def records_in(found):
    return {problem["record"] for problem in found}


def test_each_edited_or_removed_job_file_is_named(history):
    paths = sorted(history.folder.rglob("*.yaml"))
    assert len(paths) > 5
    for path in paths:
        text = path.read_bytes()
        edited = text.replace(b"\nuser: ", b"\nuser: not-", 1)
        other = next(one for one in paths if one != path).read_bytes()
        for content in (edited, text[: len(text) // 2], other):
            with replaced(path, content):
                assert str(path) in [one["file"] for one in problems(history.folder, history.known)]
        with replaced(path, None):
            (problem,) = problems(history.folder, history.known)
            assert f"job {path.stem} was removed" in problem["what"]


def test_an_edited_output_is_named(history):
    (path,) = (one for one in history.folder.rglob("*.yaml") if b"no space" in one.read_bytes())
    with replaced(path, re.sub(rb"(?<!echo )no space", b"all fine", path.read_bytes())):
        assert [one["file"] for one in problems(history.folder, history.known)] == [str(path)]


@pytest.mark.long
@pytest.mark.parametrize(("name", "member"), [("chain", "this"), ("proof", "digest")])
def test_each_edited_removed_swapped_or_cut_line_of_a_folder_is_named(history, name, member):
    changes = [edit_after(f'"{member}":"sha256:'.encode()), remove, swap, cut]
    for path in history.folder.rglob(f"{name}.jsonl"):
        lines = path.read_bytes().splitlines(keepends=True)
        for at, line in enumerate(lines[:-1]):
            index = json.loads(line)["index"]
            for change in changes if index <= history.signed_to else []:
                with replaced(path, b"".join(change(lines, at))):
                    found = problems(history.folder, history.known)
                # A wrong hash of a record without a file shows only in the next line.
                places = {index, index + 1}
                if (name, change, index) == ("proof", cut, 1):
                    # Without a second chain, only a job's file shows that there must be one.
                    places = {1 + [entry.type for entry in history.entries].index("job")}
                assert records_in(found) & places, (change.__name__, index, found)


def test_a_second_chain_that_begins_later_than_signed_is_found(history):
    """Records before its start could be edited, because no signed link would cover them."""
    path = min(history.folder.rglob("proof.jsonl"))
    with replaced(path, b"".join(path.read_bytes().splitlines(keepends=True)[2:])):
        found = problems(history.folder, history.known)
    assert "the second chain lacks records 1 to 2" in [problem["what"] for problem in found]


def test_each_edited_checkpoint_of_a_folder_is_named(history):
    path = history.folder / "checkpoints.jsonl"
    lines = path.read_bytes().splitlines(keepends=True)
    for at, line in enumerate(lines):
        signed = json.loads(line)
        signature = next(iter(signed["signatures"].values())).encode()
        for before in (b'"link":"sha256:', b'"reads_from":', signature[:-1]):
            with replaced(path, b"".join(edit_after(before)(lines, at))):
                found = problems(history.folder, history.known)
            assert signed["checkpoint"]["index"] in records_in(found), (before, found)


@pytest.mark.long
@pytest.mark.parametrize(
    "change",
    [edit_after(b'"format":'), edit_after(b'"time":"20'), remove, swap, cut],
    ids=["edit", "other time", "removal", "swap", "cut"],
)
def test_each_changed_line_of_a_bundle_is_named(history, change):
    lines = history.bundle.read_bytes().splitlines(keepends=True)
    for index in range(1, len(lines) - 1):
        with replaced(history.bundle, b"".join(change(lines, index))):
            found = problems(history.bundle, history.known)
        # The header is line 1, so record N stands in line N + 1.
        assert found[0]["line"] in (index, index + 1, index + 2), (index, found)


def test_a_changed_first_or_last_line_of_a_bundle_is_found(history):
    header, *lines, last = history.bundle.read_bytes().splitlines(keepends=True)
    signature = next(iter(history.closing["signatures"].values())).encode()
    for changed, words in [
        ([*lines, last], "no bundle"),
        ([header.replace(b'"n12"', b'"n21"'), *lines, last], "first line"),
        ([header, *lines], "cut"),
        ([header, *lines, last[:-9]], "cut"),
        ([header, *lines, last, lines[-1]], "after the bundle's last line"),
        ([header, *lines, change_digit(last, signature[:-1])], "wrong signature"),
    ]:
        with replaced(history.bundle, b"".join(changed)):
            assert words in problems(history.bundle, history.known)[0]["what"]


def test_a_record_that_is_passed_off_as_pruned_is_named(history):
    lines = history.bundle.read_bytes().splitlines(keepends=True)
    for index in (1, history.signed_to, len(history.entries)):
        pruned = {"index": index, "type": "pruned", "digest": history.entries[index - 1].digest}
        changed = [*lines[:index], json.dumps(pruned).encode() + b"\n", *lines[index + 1 :]]
        with replaced(history.bundle, b"".join(changed)):
            assert records_in(problems(history.bundle, history.known)) == {index}


def forge(history, change, index, treatment):
    return Forgery(history.header, change(history.entries, index - 1), history.closing, treatment)


@forms
def test_a_forgery_is_good_enough_for_all_but_a_known_checkpoint(history, form, tmp_path):
    verify(
        Forgery(history.header, history.entries, history.closing).write(form, tmp_path),
        history.known,
    )
    for change in (edit, remove, swap):
        path = forge(history, change, history.earlier, "own keys").write(form, tmp_path)
        assert "--known" in verify(path).stderr
    assert "not signed" in verify(forge(history, edit, 1, "deleted").write(form, tmp_path)).stderr
    for treatment, words in [("unchanged", "another link"), ("new link", "wrong signature")]:
        path = forge(history, edit, history.earlier, treatment).write(form, tmp_path)
        assert words in problems(path)[0]["what"]


@forms
@pytest.mark.parametrize(
    "treatment",
    [pytest.param(one, marks=[] if one == "own keys" else pytest.mark.long) for one in TREATMENTS],
)
def test_each_recomputed_chain_is_found(history, form, treatment, tmp_path):
    for index in range(1, history.signed_to + 1):
        for change in (edit, remove, swap):
            path = forge(history, change, index, treatment).write(form, tmp_path)
            assert history.signed_to in records_in(problems(path, history.known))


@pytest.mark.long
@forms
@pytest.mark.parametrize("treatment", TREATMENTS)
def test_the_named_checkpoints_enclose_the_change(history, form, treatment, tmp_path):
    for index in (1, history.earlier, history.earlier + 2, history.signed_to):
        path = forge(history, edit, index, treatment).write(form, tmp_path)
        found = [problem["what"] for problem in problems(path, history.known)]
        stretches = [(int(one[2] or 0), int(one[1])) for one in map(STRETCH.search, found) if one]
        assert any(after < index <= last for after, last in stretches), f"{index}: {found}"
        # Only a known checkpoint narrows the place, because a forger can make any other.
        assert all(after in (0, history.signed_to) for after, _ in stretches), found
        if index > history.earlier:
            found = " ".join(problem["what"] for problem in problems(path, history.both_known))
            assert f"and that of record {history.earlier} at " in found


@forms
def test_each_cut_with_a_new_end_is_found(history, form, tmp_path):
    for last in range(1, history.signed_to):
        path = Forgery(history.header, history.entries[:last]).write(form, tmp_path)
        (problem,) = problems(path, history.known)
        assert f"beyond the end, which is record {last}:" in problem["what"]


@forms
def test_a_change_after_the_known_checkpoint_is_found_or_left_unsigned(history, form, tmp_path):
    last = len(history.entries)
    for treatment in ("unchanged", "new link", "own keys"):
        path = forge(history, edit, last, treatment).write(form, tmp_path)
        (problem,) = problems(path, history.known)
        assert problem["record"] == last and f"record {history.signed_to}" in problem["what"]
    said = verify(forge(history, edit, last, "deleted").write(form, tmp_path), history.known).stderr
    assert f"signed up to record {history.signed_to} " in said
    assert f"{last - history.signed_to} later records are not signed" in said


@forms
def test_dropped_checkpoints_leave_nothing_proven(history, form, tmp_path):
    until = ["--signed-until", history.closing["checkpoint"]["time"]]
    verify(getattr(history, form), history.known, *until)
    path = forge(history, edit, len(history.entries), "deleted").write(form, tmp_path)
    said = verify(path, history.known, *until, status=1).stdout
    assert f"what follows record {history.signed_to} may be changed" in said
    assert "--known" in verify(path, None, *until, status=2).stderr
    assert verify(path, history.known).stdout.endswith("\nverified\n")
    terminal = Shell({"HOME": str(tmp_path)}, terminal=True)
    shown = terminal(f"verify {path} --known {history.known}")
    assert f"verified up to record {history.signed_to}" in shown


def test_an_answer_from_unsigned_records_is_marked(history, tmp_path):
    forged = forge(history, edit, len(history.entries), "deleted").write("bundle", tmp_path)
    for question in (["what-happened", "app/port"], ["history"]):
        honest, doubtful = (
            offline(path, *question, "--from", path, "--known", history.known).stderr
            for path in (history.bundle, forged)
        )
        assert "not proven" not in honest
        assert f"not proven: records {history.signed_to + 1} to" in doubtful
