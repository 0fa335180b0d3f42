"""Dell's catalog format, with update packages that a simulated iDRAC accepts."""

from __future__ import annotations

import gzip
import hashlib
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from . import dell
from .update import image_bytes
from .wire import Json

_numbers = itertools.count(1)
# The words of LUCategory and the code of Category. Those for storage and power are assumed.
CATEGORIES = {
    dell.BIOS: ("BIOS", "BI"),
    dell.IDRAC: ("iDRAC with Lifecycle Controller", "LC"),
    dell.CPLD: ("Firmware", "FW"),
    dell.RAID: ("SAS RAID", "SF"),
    dell.PSU: ("Power Supply", "PS"),
    dell.BACKPLANE: ("Backplane", "FW"),
    dell.DISK: ("Express Flash PCIe SSD", "PC"),
    dell.DRIVERS: ("Drivers for OS Deployment", "DD"),
    **dict.fromkeys(dell.PORTS + dell.SLOT_PORTS, ("Network", "NI")),
}


def _element(tag: str, inside: str = "", **attributes: object) -> str:
    pairs = "".join(f' {name}="{value}"' for name, value in attributes.items())
    return f"<{tag}{pairs}>{inside}</{tag}>\n" if inside else f"<{tag}{pairs}/>\n"


def _display(text: str) -> str:
    return f'<Display lang="en"><![CDATA[{text}]]></Display>'


@dataclass
class Package:
    """A Dell update package for a part of `dell.PARTS`, and its entry in a catalog."""

    part: str
    version: str
    models: tuple[str, ...] = ("R750",)
    # The restart that the iDRAC needs: host, bmc or none. The catalog says `reboot_required`.
    restart: str | None = None
    reboot_required: bool = True
    package_type: str = "LW64"
    component_type: str | None = None
    date: str = "2026-03-01T10:00:00+05:30"
    # The form of the checksum: hashMD5, hash or Cryptography.
    checksum: str = "hashMD5"
    pci: tuple[str | None, ...] | None = None
    # Attributes of the entry that replace the true ones, and further children.
    attributes: Json = field(default_factory=dict)
    children: str = ""
    # Further children of the entry's `Device`.
    device_children: str = ""
    id: str = field(default_factory=lambda: f"K{next(_numbers):04}")

    def __post_init__(self) -> None:
        restart = self.restart or ("bmc" if self.part == dell.IDRAC else "host")
        self.content = image_bytes(self.part, self.version, restart, models=self.models)
        self.image = f"dell-{self.id.lower()}"
        ending = {"LW64": "WN64_{}.EXE", "LWXP": "WN32_{}.EXE", "LLXP": "LN_{}.BIN"}
        kind = self.part.partition(".")[0]
        self.file = f"{kind}_{self.id}_{ending[self.package_type].format(self.version)}"
        self.path = f"FOLDER{self.id}M/1/{self.file}"

    def entry(self) -> str:
        sums, cryptography = self._checksums()
        attributes: Json = {"schemaVersion": "2.0", "packageID": self.id, "releaseID": self.id}
        attributes |= {"path": self.path, "size": len(self.content), "dateTime": self.date}
        attributes |= {"vendorVersion": self.version, "dellVersion": "A00"}
        attributes["packageType"] = self.package_type
        attributes["rebootRequired"] = str(self.reboot_required).lower()
        words, code = CATEGORIES[self.part]
        kind = self.component_type or ("BIOS" if self.part == dell.BIOS else "FRMW")
        children = [
            _element("Name", _display(f"{words} {self.version}")),
            _element("ComponentType", _display(kind), value=kind),
            _element("LUCategory", _display(words), value=words),
            _element("Category", _display(words), value=code),
            self.children,
            _element("SupportedDevices", self._device()),
            _element("SupportedSystems", self._brand()),
            cryptography,
        ]
        return _element(
            "SoftwareComponent", "".join(children), **attributes | sums | self.attributes
        )

    def _checksums(self) -> tuple[Json, str]:
        md5, sha256 = (hashlib.new(name, self.content).hexdigest() for name in ("md5", "sha256"))
        if self.checksum == "hashMD5":
            return {"hashMD5": md5}, ""
        if self.checksum == "hash":
            return {"hash": sha256, "hashAlgorithm": "SHA256"}, ""
        both = _element("Hash", md5, algorithm="MD5") + _element("Hash", sha256, algorithm="SHA256")
        return {}, _element("Cryptography", both)

    def _device(self) -> str:
        part = dell.PARTS[self.part]
        inside = _display(part.name.partition(",")[0])
        if any(pci := self.pci or part.pci):
            keys = ("vendorID", "deviceID", "subVendorID", "subDeviceID")
            inside += _element("PCIInfo", "", **dict(zip(keys, pci)))
        # A catalog has an id also for the parts whose item says 0.
        component = "111111" if part.component == "0" else part.component
        return _element("Device", inside + self.device_children, componentID=component, embedded=1)

    def _brand(self) -> str:
        models = ""
        for model in self.models:
            number = f"{dell.SYSTEM_IDS[model]:04X}"
            models += _element("Model", _display(model), systemID=number, systemIDType="BIOS")
        return _element("Brand", _display("PowerEdge") + models, key=3, prefix="PE")


def catalog(
    packages: Sequence[Package], encoding: str = "utf-16", more: str = "", **attributes: str
) -> bytes:
    """The bytes of a catalog. `more` is XML before the entries, and keywords go to the root."""
    head = f'<?xml version="1.0" encoding="{encoding.removesuffix("-sig")}"?>\n'
    entries = more + "".join(package.entry() for package in packages)
    attributes = {"baseLocation": "", "version": "26.03.01"} | attributes
    return (head + _element("Manifest", entries, **attributes)).encode(encoding)


def export(
    packages: Sequence[Package], name: str = "Catalog.xml", **options: Any
) -> dict[str, bytes]:
    """A catalog and its packages, as contents by path."""
    text = catalog(packages, **options)
    files = {name: gzip.compress(text) if name.endswith(".gz") else text}
    return files | {package.path: package.content for package in packages}
