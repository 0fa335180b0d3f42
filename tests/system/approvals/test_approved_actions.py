"""With the rule on, each `act` job's example works after a plan and a grant."""

import pytest

from change_control.test_examples_of_actions import *  # noqa: F403

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("approved_examples")]
