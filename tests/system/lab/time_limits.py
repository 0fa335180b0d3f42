"""Upper limits on elapsed time, which hold only on a machine that does nothing else."""

import os

from .cluster import PATIENCE


def time_limit(seconds: float) -> float:
    """The deadline in a test marked `timed`: `seconds` only with TIEBEAM_TIME_LIMITS=1."""
    return seconds if os.environ.get("TIEBEAM_TIME_LIMITS") == "1" else PATIENCE
