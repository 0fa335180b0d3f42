"""With the rule on, each `modify` job's example works after a plan and a grant."""

import pytest

from change_control.test_examples_of_changes import *  # noqa: F403

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("approved_examples")]
# It sets a rule of its own.
del test_an_approval  # noqa: F821
