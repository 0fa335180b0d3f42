"""One test's machines and files on a shared site, which the test leaves empty."""

import contextlib
import itertools

import tiebeam

from .bmcs import image_bytes
from .flash import Flash
from .fleet import unfolded

# Ends a job that waits in vain before the test's patience does, so that its reason shows.
LIMIT_S = 60
_numbers = itertools.count(1)


class MakerFlash(Flash):
    """One `firmware_flash` on a machine that exists already."""

    def __init__(self, cluster, bmc, target, image):
        self.cluster, self.bmc, self.target, self.image = cluster, bmc, target, image
        self.host, self.device, self.job = bmc.host, bmc.name, None
        cluster.output("device_hold", devices=self.device, why="new firmware")

    def start(self, **params):
        return super().start(**{"limit_s": LIMIT_S, "older": True} | params)

    def spares_the_host(self, looks):
        """Asserts that the job neither restarts the host nor ends for so many looks."""
        try:
            self.goes_on(looks)
        finally:
            assert not self.host.resets, f"the host was restarted: {self.bmc}"

    def ends_by_itself(self, word, writes, saying=""):
        """As `ends`, and `limit_s` was not the cause."""
        output = self.ends(word, writes, saying)
        assert "limit_s" not in self.cluster.result(self.job).description
        return output


class Rack:
    def __init__(self, site):
        self.site, self.cluster, self.client = site, site.cluster, site.cluster.client
        self.name = f"rack{next(_numbers)}"
        self.folder = site.depot / self.name
        self.bmcs = []

    def machine(self, kind=None, name=None, **options):
        """A device with a BMC of this class. The options are those of `Site.machine`."""
        name = name or f"{self.name}-{len(self.bmcs) + 1}"
        self.bmcs.append(self.site.machine(name, kind=kind, **options))
        return self.bmcs[-1]

    def put(self, files):
        """Writes contents by path below this test's folder."""
        for name, content in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_bytes(content)

    def call(self, source="", **params):
        """The parameters that load a URL, or a path below this test's folder."""
        return {"from": source if "://" in source else f"{self.name}/{source}"} | params

    def load(self, source="", **params):
        return self.cluster.output("firmware_image_load", self.call(source, **params))

    def load_partly(self, source="", **params):
        """The output of a load that refuses some images, and keeps the others."""
        result = self.cluster.exec("firmware_image_load", self.call(source, **params))
        assert result.name == "FAILED" and {*result.output["added"]} <= {*self.images()}, result
        return result.output

    def refusal(self, source="", **params):
        """The reason for which a load adds nothing."""
        before = self.images()
        try:
            result = self.cluster.exec("firmware_image_load", self.call(source, **params))
        except tiebeam.InvalidParameter as error:
            return error.message
        assert not result.ok and self.images() == before, result.output
        return f"{result.description} {result.output or ''}"

    def image(self, target, version, needs_restart="none", content=None, **fields):
        """Loads a file whose version runs after `needs_restart`, and returns the image's name."""
        name = f"image-{next(_numbers)}"
        self.put({f"{name}.bin": content or image_bytes(target, version, needs_restart)})
        fields = {"version": version, "fits": {"makers": ["*"], "targets": [target]}} | fields
        loaded = self.load(f"{name}.bin", image=name, fields=fields)
        assert loaded["added"] == [name], loaded
        return name

    def images(self):
        return self.client.config_get("").get("firmware", {}).get("images", {})

    def flash(self, bmc, target, restart="host", image=None):
        """Holds the machine. Without an `image`, one of version 9.0 is loaded."""
        image = image or self.image(target, "9.0", restart, restart=restart)
        return MakerFlash(self.cluster, bmc, target, image)

    def _selection(self, params):
        return {"devices": [bmc.name for bmc in self.bmcs]} | params

    def status(self, **params):
        return self.cluster.exec("firmware_status", self._selection(params)).check()

    def plan(self, **params):
        """The `JobResult` of a plan, which is declined if it has only declined rows."""
        return self.cluster.exec("firmware_update", self._selection(params))

    def begin(self, **params):
        params = {"unseen": True, "beside": True, "limit_s": LIMIT_S} | params
        return self.cluster.start("firmware_update", self._selection(params))

    def update(self, **params):
        return self.cluster.result(self.begin(**params))

    def clear(self):
        """Removes all devices and images, and returns whether that has worked."""
        page = self.client.call("job_history", [{"limit": 1}], idempotent=True)
        jobs = [record for record in page["records"] if "job" in record]
        live = [record["job"] for record in jobs if not record.get("outcome")]
        for bmc in self.bmcs:
            bmc.open_gates()
        names = [bmc.name for bmc in self.bmcs]
        with contextlib.suppress(tiebeam.TiebeamError):
            if not all(self.client.wait(job, 2) for job in live):
                return False
            if held := [name for name in names if self.site.held(name)]:
                self.cluster.output("device_release", devices=held)
            if names:
                self.cluster.output("device_remove", devices=names)
            for image in self.images():
                self.cluster.output("firmware_image_delete", image=image, force=True)
            return True
        return False


def column(result, bmc, key="result"):
    """One key of a machine's rows by target, without the targets for which it is empty."""
    assert result.output, result
    cells = unfolded(result.output, key).items()
    wanted = {target: value for (name, target), value in cells if name == bmc.name}
    return {target: value for target, value in wanted.items() if value not in (None, "no_image")}
