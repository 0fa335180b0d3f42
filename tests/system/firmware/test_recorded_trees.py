"""One image for each real BMC whose answers are in the folder TIEBEAM_REDFISH_TREES."""

import pytest
from tiebeam import ResultCode

from lab.bmcs import recorded_trees

# The tree, the item's id, the target, its component, and what the request must say.
UPDATES = [
    ("CMM", "BMC", "BMC", "bmc", "Targets"),
    ("DL325", "2", "System ROM", "bios", "ImageURI"),
    ("DL325", "1", "iLO 5", "bmc", "ImageURI"),
    ("EX425", "Node1.BIOS", "Node1.BIOS", "bios", "Targets"),
    ("EX425", "BMC", "BMC", "bmc", "Targets"),
    ("Gigabyte", "BIOS", "BIOS", "bios", "UpdateComponent"),
    ("Gigabyte", "MB_CPLD1", "MB_CPLD1", "cpld", "UpdateComponent"),
    ("Intel", "HSBP1", "HSBP1", "backplane", "ImageURI"),
    ("OpenBMC-stock", "5d0869c4", "BMC image", "bmc", "UpdateFile"),
]
__test__ = bool(recorded_trees())


def flash(site, tree, item, target, component):
    name = f"{tree}-{item}"
    bmc = site.farm.add(name, recorded=tree)
    devices = site.register([bmc])
    site.cluster.output("device_hold", devices=devices, why="new firmware")
    image = site.image(item, "99.1", model="*", component=component, tags=[name])
    call = {"device": devices[-1], "target": target, "image": image, "older": True}
    return bmc, site.cluster.exec("firmware_flash", call, no_way_back=True)


@pytest.mark.parametrize(("tree", "item", "target", "component", "key"), UPDATES)
def test_a_recorded_bmc_takes_the_request_and_the_restart(site, tree, item, target, component, key):
    bmc, result = flash(site, tree, item, target, component)
    assert result.check().output["result"] == "updated"
    assert bmc.writes == [(item, "99.1")]
    assert key in bmc.posts[0]
    assert not any(neighbour.resets for neighbour in bmc.hosts[:-1])


def test_a_recorded_bmc_without_an_update_service_is_declined(site):
    _, result = flash(site, "public-rackmount1", "BMC", "BMC", "bmc")
    assert result.code == ResultCode.DECLINED
    assert "offers no updates" in result.description
