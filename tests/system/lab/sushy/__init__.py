"""OpenStack's Redfish emulator as the BMC of one machine, and DMTF's validator for it."""

import contextlib
import os
import re
import sys
import uuid
from pathlib import Path

import bcrypt

from lab.bmcs import PASSWORD, USER
from lab.cluster import need, own_address
from lab.neighbour import certificate, prepared, printed_by, serving

PORT = 8443
MODEL = "PowerEdge R750"


@contextlib.contextmanager
def open_sushy(folder, serial, versions, health="OK"):
    bmc = Sushy(folder)
    certificate(folder, bmc.host)
    # The lowest cost, because the emulator hashes at every request.
    hashed = bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(4)).decode()
    (folder / "users").write_text(f"{USER}:{hashed}\n")
    system = {"uuid": bmc.uuid, "name": serial, "power_state": "On", "nics": []}
    settings = {
        "SUSHY_EMULATOR_AUTH_FILE": "users",
        "SUSHY_EMULATOR_STATE_DIR": str(folder),
        "SUSHY_EMULATOR_FAKE_SYSTEMS": [system],
        "SYSTEM": {"Model": MODEL, "SerialNumber": serial, "Status": {"Health": health}},
        "VERSIONS": versions,
    }
    (folder / "settings").write_text("".join(f"{key} = {settings[key]!r}\n" for key in settings))
    argv = [sys.executable, Path(__file__).with_name("emulator.py"), "--fake", "--config=settings"]
    argv += ["-i", bmc.host, "-p", str(PORT), "--ssl-certificate=cert.pem", "--ssl-key=key.pem"]
    environment = os.environ | {"TMPDIR": str(folder)}
    with serving(argv, folder / "sushy.log", (bmc.host, PORT), env=environment):
        yield bmc


class Sushy:
    def __init__(self, folder):
        self.folder = folder
        self.host = own_address()
        self.address = f"{self.host}:{PORT}"
        self.uuid = str(uuid.uuid4())
        # While this file exists, writing stands at 64 %.
        self.pause = folder / "pause"
        (folder / "writes").touch()

    @property
    def writes(self):
        return (self.folder / "writes").read_text().splitlines()

    def validate(self, service):
        """The validator's counts for a service and all below it."""
        schemas = prepared("redfish-schemas") / "csdl"
        argv = [need("rf_service_validator"), "-r", f"https://{self.address}", "--authtype=Basic"]
        argv += ["-u", USER, "-p", PASSWORD, "--skipschema", "--schema_directory", schemas]
        argv += ["--payload", "Tree", f"/redfish/v1/{service}"]
        report = printed_by(*argv, cwd=self.folder, env={}, timeout=400)
        counts = re.findall(r"\| +(\d+) +\| +(\d+) +\| +(\d+) ", re.sub("\x1b.*?m", "", report))
        assert counts, report
        return dict(zip(("pass", "warn", "fail"), map(int, counts[-1]), strict=True))
