"""The image, built by Buildah on a base from mmdebstrap, and run in a chroot.

Both programs download Debian's packages. The nodes share this machine's loopback.
"""

import contextlib
import json
import os
import platform
import shutil
import signal
from pathlib import Path

import pytest

from as_code.containers import Compose, Member
from lab.cluster import PATIENCE, lacking, need, program
from lab.folders import CHECKOUT, disk_folder
from lab.neighbour import printed_by

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

USER = 20003
BUILD_SECONDS = 900
MIRROR = os.environ.get("TIEBEAM_DEBIAN_MIRROR", "http://deb.debian.org/debian")


class Image:
    def __init__(self, folder):
        self.folder = folder
        self.argv = [need("buildah"), "--storage-driver", "vfs", "--root", folder / "storage"]
        self.argv += ["--runroot", folder / "run"]
        self.environment = os.environ | {"BUILDAH_ISOLATION": "chroot", "TMPDIR": str(folder)}

    def buildah(self, *arguments):
        options = {"env": self.environment, "timeout": BUILD_SECONDS}
        return printed_by(*self.argv, *arguments, **options).strip()

    def build(self):
        # The programs under test were linked against the libraries of this release.
        release, base = platform.freedesktop_os_release()["VERSION_CODENAME"], self.folder / "base"
        options = {"env": self.environment, "timeout": BUILD_SECONDS}
        printed_by(need("mmdebstrap"), "--variant=apt", release, base, MIRROR, **options)
        empty = self.buildah("from", "scratch")
        self.buildah("add", empty, base, "/")
        self.buildah("commit", "--rm", empty, "localhost/base")
        context = shutil.copytree(CHECKOUT / "etc/container", self.folder / "context")
        for name in ("tiebeamd", "tiebeam"):
            shutil.copy(program(name), context)
        # Only Docker's format has a health check.
        arguments = ["--format", "docker", "--pull-never", "--build-arg", "BASE=localhost/base"]
        self.buildah("build", *arguments, "--tag", "tiebeam", context)

    def config(self):
        return json.loads(self.buildah("inspect", "--type", "image", "tiebeam"))["Docker"]["config"]


def descendants(pid):
    children = []
    with contextlib.suppress(OSError):
        for listing in Path(f"/proc/{pid}/task").glob("*/children"):
            children += map(int, listing.read_text().split())
    return [each for child in children for each in (child, *descendants(child))]


class Container(Member):
    def __init__(self, image, *arguments, **variables):
        super().__init__(*arguments, **variables)
        self.image, self.config = image, image.config()
        self.name = image.buildah("from", "--pull-never", "tiebeam")
        # Buildah would mount a volume of its own over the given one.
        image.buildah("config", "--volume", "/var/lib/tiebeam-", self.name)
        os.chown(self.volume, USER, USER)

    def paths(self):
        return {"ADMIN_PASSWORD_FILE": "/run/secrets/admin-password"}

    def run_arguments(self, variables, *options):
        mounts = {
            self.volume: "/var/lib/tiebeam",
            self.folder / "bootstrap": "/bootstrap" if self.id == 11 else "/bootstrap:ro",
            self.folder / "password": "/run/secrets/admin-password:ro",
        }
        options += tuple(f"--volume={outside}:{inside}" for outside, inside in mounts.items())
        options += tuple(f"--env={name}={value}" for name, value in variables.items())
        return ["run", *options, self.name, "--"]

    def command(self, variables):
        argv = [*self.image.argv, *self.run_arguments(variables), *self.config["Entrypoint"]]
        return argv, self.image.environment

    def run(self, script, *options):
        arguments = self.run_arguments({"NODE_ADDRESS": self.address}, *options)
        return self.image.buildah(*arguments, "sh", "-ec", script)

    def stop(self):
        """An engine signals the container's first process, which Buildah would only kill."""
        inside = descendants(self.process.pid)
        [first] = [pid for pid in inside if Path(f"/proc/{pid}/comm").read_text() == "tini\n"]
        os.kill(first, signal.SIGTERM)
        assert self.process.wait(PATIENCE) == 0, self.log_file.read_text()

    def kill(self):
        if self.process and self.process.poll() is None:
            for pid in reversed(descendants(self.process.pid)):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            super().kill()


@pytest.fixture(scope="module")
def image():
    if os.geteuid():
        lacking("root, who may run a chroot")
    with disk_folder() as folder:
        folder.chmod(0o755)
        built = Image(folder)
        built.build()
        yield built


def test_three_containers_form_a_cluster_restart_and_found_no_second_one(image):
    def container(*arguments, **variables):
        return Container(image, *arguments, **variables)

    with Compose(image.folder, container) as compose:
        os.chown(compose.ca_file.parent, USER, USER)
        founder = compose.founder
        health_check = founder.config["Healthcheck"]["Test"][1]
        founder.run(f"! {{ {health_check}; }}")
        for member in reversed(compose.members):
            member.start()
        compose.wait_for_voters(compose.members)
        for member in compose.members:
            member.run(health_check)
            assert (member.volume / "node/identity").stat().st_uid == USER
        status = "tiebeam --socket /var/lib/tiebeam/node/tiebeam.sock status"
        assert "name: prod" in founder.run(status, "--user=0")
        founder.run("ssh -V; ipmitool -V; test -e /usr/share/zoneinfo/Europe/Berlin")
        compose.check_restart()
        compose.check_lost_volume()
