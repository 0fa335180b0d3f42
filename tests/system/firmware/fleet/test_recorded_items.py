"""Every firmware item of seven recorded BMCs, against one set of images.

The expected table is model-labelled, from the trees and the manual's rules.
"""

from lab.bmcs import recorded_trees
from lab.fleet import unfolded

__test__ = bool(recorded_trees())

DL325, INTEL, GIGA = {"models": ["ProLiant DL325*"]}, {"makers": ["intel*"]}, {"models": ["H262*"]}
# Name: target, version, what else it fits. Those called `decoy` must fit nothing.
IMAGES = {
    "cc": ("BMC", "cc.1.6.19-12*", {"ids": ["cc:*"]}),
    "nc": ("BMC", "nc.1.6.19-5-*", {"ids": ["nc:*"]}),
    "rescue": ("Recovery", "nc.1.6.16-3", {"models": ["*EX425*"]}),
    "ex-bios": ("Node*.BIOS", "ex425.bios-1.6.10", {"ids": ["bios.ex425.*"]}),
    "i210": ("*Ethernet", "3.25", {"ids": ["Ethernet:i210:*"]}),
    "mezz": ("mFPGA0", "2.10", {"makers": ["HPE"]}),
    "ilo": ("1", "2.78*", DL325),
    "a43": ("System ROM", "A43 v2.50*", DL325),
    "ipad": ("*Abstraction*", "9.1.0 Build 40", DL325),
    "spld": ("*Logic Device", "0x0E", DL325),
    "marvell": ("Marvell*", "08.55.14", DL325),
    "g-bmc": ("BMC", "12.84.9", GIGA),
    "g-bios": ("BIOS", "C38", GIGA),
    "g-cpld": ("*CPLD*", "ff", GIGA),
    "i-bios": ("BIOS", "SE5C620.86B.02.01.0012*", INTEL),
    "i-bmc": ("BMC", "2.48.89b32e0d", INTEL),
    "i-me": ("ME", "04.01.04.97", INTEL),
    "i-sdr": ("SDR", "1.39*", INTEL),
    "i-hsbp": ("HSBP1", "1.22", INTEL),
    "obmc": ("BMC image", "2.16.0", {"makers": ["*"]}),
    "decoy-a47": ("System ROM", "A47 v3.00*", {"models": ["ProLiant DL325 Gen10"]}),
    "decoy-sc": ("BMC", "sc.9.0", {"ids": ["sc:*"], "makers": ["HPE"]}),
}


def without_image(*targets):
    return dict.fromkeys(targets, "-")


def blade(node):
    fitted = {"BMC": "nc same", "Recovery": "rescue older", "FPGA1": "mezz newer"}
    fitted[f"{node}.ManagementEthernet"] = "i210 no order"
    others = ("Bootloader", "FPGA0", f"{node}.HPCNet0")
    return fitted | {f"{node}.BIOS": "ex-bios newer"} | without_image(*others)


EXPECTED = {
    "CMM": {
        "BMC": "cc newer",
        **without_image("Bootloader", "FPGA0", "Recovery", *(f"Rectifier{n}" for n in range(4))),
    },
    "DL325": {
        "iLO 5": "ilo newer",
        "System ROM": "a43 older",
        "Intelligent Platform Abstraction Data": "ipad no order",
        "System Programmable Logic Device": "spld no order",
        "Marvell FastLinQ 41000 Series - 2P 25GbE": "marvell newer",
        "Marvell 2P 25GbE SFP28 QL41232HQCU-HC OC": "marvell newer",
        **without_image("Redundant System ROM", "Intelligent Provisioning", "TPM Firmware"),
        **without_image("Embedded Video Controller", "Power Management Controller Firmware"),
        **without_image("Power Management Controller FW Bootloade"),
    },
    "EX425-Node0": blade("Node0"),
    "EX425-Node1": blade("Node1"),
    "Gigabyte": {"BMC": "g-bmc older", "BIOS": "g-bios no order", "MB_CPLD1": "g-cpld same"},
    "Intel": {
        "BIOS": "i-bios newer",
        "BMC": "i-bmc newer",
        "ME": "i-me older",
        "SDR": "i-sdr same",
        "HSBP1": "i-hsbp newer",
    },
    "OpenBMC-stock": {"BMC image": "obmc newer"},
    # This BMC has no update service.
    "public-rackmount1": without_image("*"),
}


def test_each_item_of_the_recorded_bmcs_gets_the_expected_image(site):
    for tree in recorded_trees():
        site.machine(tree, recorded=tree)
    for name, (target, version, fits) in IMAGES.items():
        site.image(target, version, name, fits=fits | {"targets": [target]})
    status = site.cluster.output("firmware_status", devices="all")
    runs, images, words = (unfolded(status, key) for key in ("runs", "image", "compared"))
    found = {}
    for place in sorted(runs):
        device, target = place
        verdict = f"{images[place]} {words[place]}" if images[place] else "-"
        found.setdefault(device, {})[target[:40]] = verdict
        print(f"{device:18}{target:42.40}{runs[place]!s:32.30}{verdict}")
    assert found == EXPECTED
