"""Simulated Redfish BMCs that fetch images, count what they write, and misbehave on request.

All BMCs of a `Farm` live in one thread beside the test. A test reads and sets their attributes
directly. `lab.site` joins a farm to a cluster.
"""

from .bmc import PASSWORD, USER, Bmc
from .farm import Farm
from .tree import FIVE_TARGETS, recorded_trees
from .update import Script, image_bytes

__all__ = [
    "FIVE_TARGETS",
    "PASSWORD",
    "USER",
    "Bmc",
    "Farm",
    "Script",
    "image_bytes",
    "recorded_trees",
]
