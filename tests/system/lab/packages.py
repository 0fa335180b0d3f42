"""Firmware as it is delivered: descriptions, zip files and rpm packages."""

import json
import tempfile
import zipfile
from pathlib import Path

from .bmcs import image_bytes
from .cluster import need
from .neighbour import printed_by

SPEC = """\
Name: firmware
Version: 1
Release: 1
Summary: Firmware
License: MIT
BuildArch: noarch
AutoReqProv: no
%description
Firmware.
%install
mkdir -p %{buildroot}/opt && cp -a %{_topdir}/files %{buildroot}/opt/firmware
%files
/opt/firmware
"""


def described(name, model=None, target="BIOS", version="2.0", size=2000, **fields):
    """An image and its description, as contents by file name."""
    fits = {"models": [model or name], "targets": [target]}
    own = {"file": f"{name}.bin", "component": target.lower(), "version": version, "fits": fits}
    image = image_bytes(target, version, "host" if target == "BIOS" else "none", size)
    return {f"{name}.json": json.dumps(own | fields).encode(), f"{name}.bin": image}


def write_files(folder, files):
    """A content that is a `Path` makes a link."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        write = Path.symlink_to if isinstance(content, Path) else Path.write_bytes
        write(folder / name, content)


def write_zip(path, files, method=zipfile.ZIP_DEFLATED):
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o120777 if isinstance(content, Path) else 0o100644) << 16
            archive.writestr(entry, bytes(content), method)


def write_rpm(path, files, payload="w6.gzdio"):
    with tempfile.TemporaryDirectory() as top:
        write_files(Path(top, "files"), files)
        Path(top, "spec").write_text(SPEC)
        macros = [f"_topdir {top}", f"_tmppath {top}", f"_dbpath {top}", "_buildhost localhost"]
        macros += [f"_binary_payload {payload}", "__os_install_post %{nil}"]
        printed_by(need("rpmbuild"), "-bb", *(f"--define={one}" for one in macros), f"{top}/spec")
        path.write_bytes(next(Path(top).glob("RPMS/*/*.rpm")).read_bytes())
