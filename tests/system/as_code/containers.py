"""Nodes that the image's entrypoint starts, as plain processes or from the image."""

import contextlib
import os
import shutil
import signal
import subprocess

import tiebeam

from lab.cluster import PASSWORD, PATIENCE, PORT, SETTINGS, own_address, program, wait_for
from lab.folders import CHECKOUT

ENTRYPOINT = CHECKOUT / "etc/container/entrypoint"
NODE_SETTINGS = {f"TIEBEAMD_{key.upper().replace('.', '_')}": SETTINGS[key] for key in SETTINGS}


class Member:
    """A container with its volume. Changes to `variables` count from its next start."""

    def __init__(self, folder, node_id, **variables):
        self.folder, self.id = folder, node_id
        self.address = f"{own_address()}:{PORT}"
        self.volume = folder / f"n{node_id}"
        self.volume.mkdir()
        self.log_file = folder / f"n{node_id}.log"
        self.process = None
        own = {"NODE_ID": node_id, "NODE_ADDRESS": self.address, "NODE_LISTEN": self.address}
        self.variables = NODE_SETTINGS | {"TIEBEAM_SMALL_SEGMENTS": 1} | own
        self.variables |= self.paths() | variables

    def paths(self):
        return {
            "PATH": f"{program('tiebeamd').parent}:/usr/bin:/bin",
            "HOME": self.volume,
            "NODE_DATA": self.volume / "node",
            "BOOTSTRAP_DIR": self.folder / "bootstrap",
            "ADMIN_PASSWORD_FILE": self.folder / "password",
        }

    def command(self, variables):
        """The arguments and the environment that run the entrypoint with these variables."""
        return [ENTRYPOINT], variables

    def start(self):
        given = {name: str(value) for name, value in self.variables.items() if value is not None}
        argv, environment = self.command(given)
        with self.log_file.open("wb") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(argv, env=environment, process_group=0, **streams)

    def wait_until(self, what, look, pause=0.1):
        def checked():
            assert self.process.poll() is None, f"n{self.id} has ended"
            return look()

        return wait_for(f"{what} of n{self.id}", checked, pause=pause)

    def fails(self, status):
        """Starts it, and returns what it prints before it ends with this status."""
        self.start()
        assert self.process.wait(PATIENCE) == status, self.log_file.read_text()
        return self.log_file.read_text()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE) == 0, self.log_file.read_text()

    def kill(self):
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait(PATIENCE)

    def close(self):
        """Prints the end of the log, which pytest shows beside a failure."""
        self.kill()
        if self.log_file.exists():
            print(f"log of n{self.id}:", self.log_file.read_text()[-1500:])

    def lose_volume(self):
        self.kill()
        shutil.rmtree(self.volume / "node")


class Compose(contextlib.ExitStack):
    """A founder and two joiners with a shared volume, of which none runs yet."""

    def __init__(self, folder, member=Member):
        super().__init__()
        self.ca_file = folder / "bootstrap/ca.crt"
        self.ca_file.parent.mkdir()
        (folder / "password").write_text(PASSWORD + "\n")
        self.founder = member(folder, 11, CLUSTER_NAME="prod")
        self.joiners = [member(folder, at, JOIN=self.founder.address) for at in (12, 13)]
        self.members = [self.founder, *self.joiners]
        self._client = None
        for each in self.members:
            self.callback(each.close)

    def exec(self, job, **params):
        if not self._client:
            self.founder.wait_until("the certificate", self.ca_file.exists)
            urls = [f"https://{member.address}" for member in self.members]
            login = {"user": "admin", "password": PASSWORD, "timeout": PATIENCE}
            self._client = self.enter_context(tiebeam.Client(urls, ca=self.ca_file, **login))
            self._client.login()
        return self._client.exec(job, params, timeout=PATIENCE).output

    def wait_for_voters(self, members):
        for member in members:
            member.wait_until("its identity", (member.volume / "node/identity").exists)
        voters = {str(member.id): "voter" for member in members}
        wait_for("voters", lambda: self.exec("cluster_info")["members"] == voters, pause=0.5)
        self.exec("node_wait_ready", nids=[member.id for member in members])

    def check_restart(self):
        self.exec("config_set", path="app/kept", value=1)
        for member in self.members:
            member.stop()
        for member in reversed(self.members):
            member.start()
        self.wait_for_voters(self.members)
        assert self.exec("config_get", path="app/kept") == 1

    def check_lost_volume(self):
        """The founder refuses to begin anew, and its advice brings it back."""
        certificate = self.ca_file.read_text()
        self.founder.stop()
        self.founder.lose_volume()
        said = self.founder.fails(1)
        assert "tiebeam node remove nid: 11 force: true" in said and "JOIN=" in said
        assert list(self.founder.volume.iterdir()) == []
        self.exec("node_remove", nid=11, force=True)
        self._client.login()
        self.founder.variables |= {"CLUSTER_NAME": None, "JOIN": self.joiners[0].address}
        self.founder.start()
        self.wait_for_voters(self.members)
        assert self.ca_file.read_text() == certificate
