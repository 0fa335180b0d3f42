import pytest

from lab.releases import daemon_of


@pytest.fixture(scope="session")
def older():
    """The last release's `tiebeamd`."""
    return daemon_of("TIEBEAM_OLDER")


@pytest.fixture(scope="session")
def level_23():
    """The `tiebeamd` of the last release below feature level 24."""
    return daemon_of("TIEBEAM_C3DD9765")


@pytest.fixture(scope="session")
def level_22():
    """The `tiebeamd` of the last release below feature level 23."""
    return daemon_of("TIEBEAM_F9A292D6")


@pytest.fixture(scope="session")
def level_21():
    """The `tiebeamd` of the last release below feature level 22."""
    return daemon_of("TIEBEAM_6808C253")


@pytest.fixture(scope="session")
def level_20():
    """The `tiebeamd` of the last release below feature level 21."""
    return daemon_of("TIEBEAM_9CF14916")


@pytest.fixture(scope="session")
def dd872d7():
    """The `tiebeamd` of the last release below feature level 20."""
    return daemon_of("TIEBEAM_DD872D7")
