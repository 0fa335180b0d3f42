"""The programs of releases. A variable names each release's `tiebeamd`, beside its `tiebeam`.

TIEBEAM_OLDER is the last release. A test that needs any other has the marker `older_release`, so
that a run which builds only the last one can leave it out.
"""

import os
from pathlib import Path

import pytest

from .cluster import lacking


def daemon_of(variable):
    return Path(os.environ.get(variable) or lacking(variable))


def last_release_and(*variables):
    """Parameters for a test that runs with the last release, and with these older ones."""
    older = (pytest.param(each, marks=pytest.mark.older_release) for each in variables)
    return ["TIEBEAM_OLDER", *older]
