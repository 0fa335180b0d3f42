"""A change and a read of each client, which begin at a moment that the test chooses."""

import asyncio
import contextlib
import os
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import tiebeam

from lab.cluster import PATIENCE, program, wait_for
from network.clients import beside, new_path

# `tiebeam config edit` reads before it starts its editor, so it is connected when it changes.
EDITOR = """
touch "$HOME/editing"
read -r _
echo red >"$1"
"""


class ShortCalls(contextlib.ExitStack):
    """All clients but a new `tiebeam` are connected to the master. A `with` ends them."""

    def __init__(self, cluster, folder, token_file):
        super().__init__()
        master = cluster.master()
        self._urls = [node.url for node in sorted(cluster.nodes, key=lambda it: it is not master)]
        self._folder, self._ca, self._token_file = folder, cluster.ca_file, token_file
        self._read_path, self._go = new_path(), threading.Event()
        self._ready, self._calls = [], {}
        self.callback(self._go.set)
        self.changed_paths = [new_path() for _ in range(4)]
        cluster.client.config_change(
            set=dict.fromkeys([self._read_path, *self.changed_paths], "blue")
        )
        blocking, in_asyncio, connected, fresh = self.changed_paths
        self._add("change, connected tiebeam", self._edit, connected)
        self._add("change, new tiebeam", self._run, "set", fresh, "red")
        self._add("read, new tiebeam", self._run, "get", self._read_path)
        self._wait_until_ready()
        for name, run, path in [
            ("Python", self._in_thread, blocking),
            ("asyncio", self._in_asyncio, in_asyncio),
        ]:
            self._add(f"change, connected {name}", run, "config_set", path, "red")
            self._add(f"read, connected {name}", run, "config_get", self._read_path)
        self._wait_until_ready()

    def begin(self):
        """Returns the `Future` of each call, whose result is the time of its good end."""
        self._go.set()
        return self._calls

    def _add(self, name, run, *arguments):
        is_ready = threading.Event()

        def wait_for_turn():
            is_ready.set()
            assert self._go.wait(10 * PATIENCE)

        def timed():
            answer = run(wait_for_turn, *arguments)
            assert name.startswith("change") or answer == "blue", answer
            return time.monotonic()

        self._ready.append(is_ready)
        self._calls[name] = beside(timed)

    def _wait_until_ready(self):
        def are_ready():
            for call in self._calls.values():
                assert not call.done(), call.result()
            return all(it.is_set() for it in self._ready)

        wait_for("all clients are ready", are_ready, pause=0.02)

    def _connect(self, kind):
        return kind(self._urls, ca=self._ca, token=self._token_file.read_text(), timeout=PATIENCE)

    def _in_thread(self, wait_for_turn, method, *arguments):
        with self._connect(tiebeam.Client) as client:
            client.config_get(self._read_path)
            wait_for_turn()
            return getattr(client, method)(*arguments)

    def _in_asyncio(self, wait_for_turn, method, *arguments):
        async def run():
            async with self._connect(tiebeam.AsyncClient) as client:
                await client.config_get(self._read_path)
                await asyncio.to_thread(wait_for_turn)
                return await getattr(client, method)(*arguments)

        return asyncio.run(run())

    def _start(self, *words, stdin=subprocess.DEVNULL):
        home = Path(tempfile.mkdtemp(dir=self._folder))
        (home / "editor").write_text(EDITOR)
        variables = {"HOME": str(home), "PATH": "/usr/bin:/bin", "EDITOR": f"sh {home}/editor"}
        argv = [program("tiebeam"), "--ca", self._ca, "--token-file", self._token_file]
        argv += [f"--url={url}" for url in self._urls]
        argv += [f"--retry-for={PATIENCE}", "config", *words]
        streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = self.enter_context(subprocess.Popen(argv, env=variables, text=True, **streams))
        self.callback(process.kill)
        return process, home

    def _finish(self, process):
        output, errors = process.communicate(timeout=2 * PATIENCE)
        assert process.returncode == 0, f"status {process.returncode}: {errors}"
        return output.strip()

    def _run(self, wait_for_turn, *words):
        wait_for_turn()
        return self._finish(self._start(*words)[0])

    def _edit(self, wait_for_turn, path):
        keyboard, terminal = os.openpty()
        for end in keyboard, terminal:
            self.callback(os.close, end)
        process, home = self._start("edit", path, stdin=terminal)
        wait_for("the editor", lambda: (home / "editing").exists() or process.poll() is not None)
        assert process.poll() is None, process.stderr.read()
        wait_for_turn()
        # One line ends the editor, and the other confirms the change.
        os.write(keyboard, b"\ny\n")
        return self._finish(process)
