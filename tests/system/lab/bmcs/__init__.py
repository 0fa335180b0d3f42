"""Simulated Redfish BMCs that fetch images, count what they write, and misbehave on request.

All BMCs of a `Farm` live in one thread beside the test. A test reads and sets their attributes
directly. `lab.site` joins a farm to a cluster.

`Bmc` follows the standard. The makers' classes follow recorded trees and the makers' own clients,
and none was compared with hardware.
"""

from .ami import Ami
from .bmc import PASSWORD, USER, Bmc
from .cray import CrayEx
from .dell import Idrac
from .farm import Farm
from .hpe import Ilo
from .lenovo import Xcc
from .openbmc import OpenBmc
from .supermicro import Supermicro
from .tree import FIVE_TARGETS, recorded_trees
from .update import Script, image_bytes

__all__ = [
    "FIVE_TARGETS",
    "PASSWORD",
    "USER",
    "Ami",
    "Bmc",
    "CrayEx",
    "Farm",
    "Idrac",
    "Ilo",
    "OpenBmc",
    "Script",
    "Supermicro",
    "Xcc",
    "image_bytes",
    "recorded_trees",
]
