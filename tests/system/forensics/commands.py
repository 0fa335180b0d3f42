"""The commands that all tests of forensics run, with and without a cluster."""

import json
import subprocess

from lab.cluster import PATIENCE, program, wait_for

ALLOW_SHELL = {"exec.enabled": True, "exec.allow": "/bin/sh"}


def run(argv, environment=None, status=0):
    """Runs a program that must end with `status`, unless that is None. Newlines stay as printed."""
    argv = [str(word) for word in argv]
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "timeout": PATIENCE}
    ended = subprocess.run(argv, env=environment, **options)
    ended.stdout, ended.stderr = ended.stdout.decode(), ended.stderr.decode()
    assert status in (None, ended.returncode), f"{argv}\n{ended.stdout[-2000:]}\n{ended.stderr}"
    return ended


def online(cluster, *arguments, user="admin", status=0):
    return run([program("tiebeam"), *arguments], cluster.cli_environment(user), status)


def offline(path, *arguments, status=0):
    """Runs `tiebeam` beside `path`, where it has no login and finds no node."""
    nowhere = {"HOME": str(path.parent), "TIEBEAM_SOCKET": str(path.parent / "absent.sock")}
    return run([program("tiebeam"), *arguments], nowhere, status)


def verify(path, known=None, *more, status=0):
    return offline(
        path, "verify", path, *(["--known", known] if known else []), *more, status=status
    )


def problems(path, known=None):
    """The problems of a folder or a bundle that must not verify."""
    report = json.loads(verify(path, known, "-j", status=1).stdout)
    assert not report["verified"] and report["first_problems"], report
    return report["first_problems"]


def parse_lines(text):
    # `splitlines` would also split at U+2028, which JSON does not escape.
    return [json.loads(line) for line in text.split("\n") if line]


def export(cluster, *flags, user="admin"):
    return parse_lines(online(cluster, "history", "export", *flags, user=user).stdout)


def search(cluster, *flags, user="admin"):
    return json.loads(online(cluster, "history", "--all", "-j", *flags, user=user).stdout)


def count(cluster, keys, *flags, user="admin"):
    return json.loads(online(cluster, "history", "-j", "--count", keys, *flags, user=user).stdout)


def jobs_in(lines):
    return [line["record"]["job"] for line in lines if line.get("type") == "job"]


def export_through(cluster, job):
    """The first export that has this job. A record follows its job's result by a moment."""
    return wait_for(
        f"the record of {job}", lambda: job in jobs_in(seen := export(cluster)) and seen
    )


def save_checkpoint(cluster, path):
    """Keeps a new checkpoint in `path`, and returns it."""
    path.write_text(online(cluster, "history", "checkpoint").stdout)
    return json.loads(path.read_text())


def save_bundle(cluster, path, *flags):
    """Keeps a new bundle in `path`, and returns its lines."""
    text = online(cluster, "history", "export", "--bundle", *flags).stdout
    path.write_bytes(text.encode())
    return parse_lines(text)


def copy_folder(node, target, signed):
    """Copies the job files of a running node once they have this checkpoint."""
    source = node.data / "jobs"

    def read():
        paths = (path for path in source.rglob("[!.]*") if path.is_file())
        return {path.relative_to(source): path.read_bytes() for path in paths}

    def look():
        # Two equal readings show that the node wrote nothing in between.
        try:
            files = read()
            is_still = files == read()
        except FileNotFoundError:
            return None
        named = {path.name: content for path, content in files.items()}
        has_checkpoint = signed["checkpoint"]["link"].encode() in named.get(
            "checkpoints.jsonl", b""
        )
        files_to = json.loads(named.get("bounds.json", "{}")).get("files_to", 0)
        return is_still and has_checkpoint and files_to > signed["checkpoint"]["index"] and files

    for name, content in wait_for(f"the checkpoint in the folder of {node.name}", look).items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (target / name).write_bytes(content)
    return target


def script(text, *arguments, node=11):
    """The parameters of a `command_run`."""
    return {"argv": ["/bin/sh", "-c", text, *arguments], "nodes": [node]}
