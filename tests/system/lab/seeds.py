"""Random input that is the same in each run. TIEBEAM_SEED varies it."""

import functools
import os
import random

SEED = int(os.environ.get("TIEBEAM_SEED") or 1)


def dice() -> random.Random:
    """The running test's own generator, so that a test gets the same input when it runs alone."""
    return _dice_of(os.environ["PYTEST_CURRENT_TEST"])


@functools.cache
def _dice_of(test: str) -> random.Random:
    print(f"TIEBEAM_SEED={SEED}")
    return random.Random(f"{SEED} {test}")
