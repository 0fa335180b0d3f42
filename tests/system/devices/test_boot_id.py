"""A device's own command for its boot id, through OpenSSH."""

import time

import pytest

from lab.bmcs import wait_polls
from lab.devices import new_name, status
from lab.network import drop_pings, drop_port, private_network
from lab.site import open_site


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        yield site


def machine(site, script, **fields):
    """The script gets the file with the boot id as `$0`."""
    bmc = site.farm.add(new_name(), ssh=True)
    bmc.host.ssh["boot_id"] = ["sh", "-c", script, str(bmc.host.boot_file)]
    site.register([bmc], **fields)
    return bmc


@pytest.mark.parametrize(
    "script",
    [
        pytest.param('{noise}; cat "$0"', id="line-before"),
        pytest.param('{noise} >&2; cat "$0"', id="error-before", marks=pytest.mark.long),
        pytest.param('cat "$0"; echo; {noise} >&2', id="error-after"),
    ],
)
def test_an_extra_line_is_no_restart(site, tmp_path, script):
    cluster, notice = site.cluster, tmp_path / "notice"
    notice.touch()
    bmc = machine(site, script.format(noise=f"cat {notice}"), ladder=["ssh"], down_s=2)
    # The machine only announces its reboot.
    announce = ["sh", "-c", f"echo The system is going down. >{notice}"]
    cluster.output("device_set", devices=bmc.name, ssh={"reboot": announce})
    result = cluster.exec("device_reboot", devices=bmc.name)
    assert result.name == "FAILED" and notice.read_text(), result
    assert status(cluster, bmc.name, "boot")["boot"].endswith(bmc.host.boot_file.read_text())


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "boot_s"),
    # If the last line stays, only a silence of 10 s shows the restart.
    [('echo Welcome.; cat "$0"', 0), ('cat "$0"; echo; echo Linux', 15)],
    ids=["constant-first", "constant-last"],
)
def test_an_id_of_several_lines_needs_no_harder_step(tmp_path_factory, script, boot_s):
    with private_network(), open_site(tmp_path_factory.mktemp("s")) as site:
        drop_pings()
        bmc = machine(site, script, ladder=["ssh", "reset"], down_s=5)
        booting, job = bmc.gate("post"), site.cluster.start("device_reboot", devices=bmc.name)
        booting.wait()
        admit = drop_port(bmc.host.ssh["port"])
        time.sleep(boot_s)
        wait_polls(bmc, 3 if boot_s else 0)
        admit()
        booting.open()
        site.cluster.result(job).check()
    assert bmc.host.resets == ["ssh"]
