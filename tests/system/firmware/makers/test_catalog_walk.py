"""A catalog from end to end, and one of Dell's size. Both print with `-n 0 -s`."""

import contextlib
import re
import time
from pathlib import Path

import pytest
from bmc_simulator.dell import BIOS, IDRAC, PORTS
from bmc_simulator.dell_catalog import Package, catalog, export

from lab.bmcs import Idrac
from lab.rack import Rack
from lab.shell import Shell
from lab.site import open_site


def test_three_models_get_their_own_packages_by_the_command_line(rack):
    shell = Shell(rack.cluster.cli_environment(), terminal=True)

    def run(line):
        print(f"\n$ tiebeam {line}")
        printed = shell(line)
        print(printed.rstrip())
        return printed

    versions = {"R750": "1.15.2", "R650": "1.15.2", "R640": "2.22.2"}
    bios = {model: Package(BIOS, version, [model]) for model, version in versions.items()}
    idrac = {model: Package(IDRAC, "7.10.30.00", [model]) for model in versions}
    nic, unused = Package(PORTS[0], "22.71.3", list(versions)), Package(BIOS, "2.19.0", ["R630"])
    rack.put(export([*bios.values(), *idrac.values(), nic, unused], "site_1.00_Catalog.xml"))
    for model in versions:
        rack.machine(Idrac, model.lower(), model=model, parts=[IDRAC, BIOS, PORTS[0]])

    run(f"exec firmware_image_load from: {rack.name}/")
    run("exec firmware_status devices: r750,r650,r640")
    [plan] = set(
        re.findall(r"plan: (\d+\.\d+)", run("exec firmware_update devices: r750,r650,r640"))
    )
    run(f"exec firmware_update plan: {plan} batch: 3 --reason 'CHG 812'")
    run("exec firmware_status devices: r750,r650,r640")

    for bmc in rack.bmcs:
        own = [idrac[bmc.model], bios[bmc.model], nic]
        assert [update.file for update in bmc.updates] == [package.content for package in own]
        assert bmc.versions == {package.part: package.version for package in own}
        print(f"{bmc.name} fetched {', '.join(package.file for package in own)}")


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def loaders(daemon):
    for process in Path("/proc").iterdir():
        # Other processes end at any moment, and some entries are no processes.
        with contextlib.suppress(OSError):
            is_loader = (process / "cmdline").read_bytes().endswith(b"\0load\0")
            if is_loader and f"\nPPid:\t{daemon}\n" in (process / "status").read_text():
                yield process.name


class MeasuredFiles(dict):
    """A web server's files. At each download, it notes the peak memory of the daemon's loader.

    The loader waits for the response, so the measurement cannot miss it, however fast the load is.
    """

    def __init__(self, files, daemon):
        super().__init__(files)
        self.daemon, self.peaks_mib = daemon, []

    def __getitem__(self, path):
        self.peaks_mib += map(peak_mib, loaders(self.daemon))
        return super().__getitem__(path)


@pytest.mark.long
def test_a_catalog_of_50_mb_gives_the_20_packages_that_fit(tmp_path, https):
    notes = f"<Description><Display>{'Fixes and enhancements. ' * 175}</Display></Description>"
    packages = [
        Package(BIOS, f"2.{n}.0", ["R640" if n % 250 else "R750"], children=notes)
        for n in range(5000)
    ]
    bad, *good = packages[::250]
    bad.attributes["hashMD5"] = "0" * 32
    text = catalog(packages)
    assert len(text) >= 50_000_000
    files = {"Catalog.xml": text} | {each.path: each.content for each in [bad, *good]}
    # A site of its own, so that the daemon's peak is that of this load.
    environment = {"SSL_CERT_FILE": https.authority, "NO_PROXY": "*"}
    with open_site(tmp_path, environment=environment) as site:
        rack, daemon = Rack(site), site.cluster.nodes[0].process.pid
        rack.machine(Idrac)
        https.files = MeasuredFiles(files, daemon)
        before, start = peak_mib(daemon), time.monotonic()
        loaded = rack.load_partly(f"{https.url}/Catalog.xml")
        print(f"\n{len(text) / 1e6:.1f} MB, 5,000 components: {time.monotonic() - start:.1f} s")
        print(f"daemon: peak {peak_mib(daemon):.0f} MiB, before {before:.0f} MiB")
    assert sorted(loaded["added"]) == sorted(package.image for package in good)
    [refused] = loaded["refused"]
    assert bad.file in refused and loaded["skipped"] == 4980
    peaks = https.files.peaks_mib
    assert len(peaks) == len(files), "each download measures the loader"
    print(f"loader: peak {max(peaks):.0f} MiB")
    assert max(peaks) < 100
