"""Firmware as HPE describes it: .fwpkg files."""

import io
import json
import zipfile

from .bmcs import hpe


def payload(part, version, image=None, **fields):
    """What HPE says of a package for a part of `hpe.PARTS`. `image` changes its one image."""
    _, target, device_class = hpe.PARTS[part]
    own = {"FileName": "flash.bin", "Type": "Firmware", "DirectFlashOk": True, "Order": 1}
    own |= {"UefiFlashable": False, "ResetRequired": part != hpe.ILO, "ServerPowerOff": False}
    own |= {"SysPowerON": False, "DelayAfterInstallSec": 0}
    own = {key: value for key, value in (own | (image or {})).items() if value is not None}
    device = {"DeviceName": part, "Target": target, "Version": version, "FirmwareImages": [own]}
    top = {"PackageFormat": "FWPKG-v2", "UpdatableBy": ["Bmc"], "DeviceClass": device_class}
    top |= {"Devices": {"Device": [device]}} | fields
    return {key: value for key, value in top.items() if value is not None}


def fwpkg(description, content):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr("payload.json", json.dumps(description))
        archive.writestr("flash.bin", content)
    return file.getvalue()
