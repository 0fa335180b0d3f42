"""The BMC simulator with the tests' additions: more makers, recorded trees and a real sshd.

`lab.site` joins a farm to a cluster. The makers' classes follow recorded trees and the makers' own
clients, and none was compared with hardware.
"""

from bmc_simulator import dell
from bmc_simulator.bmc import PASSWORD, USER, Bmc
from bmc_simulator.dell import Idrac
from bmc_simulator.tree import FIVE_TARGETS
from bmc_simulator.update import Script, image_bytes

from .ami import Ami
from .cray import CrayEx
from .farm import Farm, recorded_trees, wait_polls
from .hpe import Ilo
from .lenovo import Xcc
from .openbmc import OpenBmc
from .supermicro import Supermicro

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
    "dell",
    "image_bytes",
    "recorded_trees",
    "wait_polls",
]
