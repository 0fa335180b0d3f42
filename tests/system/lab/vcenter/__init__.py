"""govmomi's vCenter simulator. Debian has it as a library, around which `main.go` is built."""

import contextlib
import json
from subprocess import PIPE

from lab.cluster import own_address, wait_for
from lab.neighbour import certificate, prepared, serving

USER = "ops@vsphere.local"
# These signs must be escaped in SOAP.
PASSWORD = "a<secret>&of-vcenter"
PORT = 8989


@contextlib.contextmanager
def open_vcenter(folder):
    program = prepared("vcenter") / "vcenter"
    host = own_address()
    certificate(folder, host)
    argv, log = [program, f"{host}:{PORT}", USER, PASSWORD], folder / "vcenter.log"
    with serving(argv, log, (host, PORT), stdin=PIPE, stdout=PIPE, text=True) as process:
        yield Vcenter(f"{host}:{PORT}", process)


class Vcenter:
    def __init__(self, address, process):
        self.address = address
        self._process = process

    def register(self, cluster, name="vc1", password=PASSWORD, **more):
        cluster.output("credential_set", name=name, user=USER, secret=password)
        cluster.output("vcenter_set", name=name, address=self.address, credential=name, **more)

    def host(self, name, **changes):
        """Sets `vms`, `maintenance`, `connected`, `progress` or `fails`.

        A new host also takes `uuid` and `serial`.
        """
        print(json.dumps({"name": name} | changes), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def state(self, name):
        """`in service`, `entering` or `maintenance`."""
        return self.host(name)["state"]

    def calls(self, name):
        """`enter` or `exit` for each such request."""
        return self.host(name)["calls"]

    def wait_for(self, name, state):
        wait_for(f"{name} is {state}", lambda: self.state(name) == state)
