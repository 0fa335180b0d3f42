"""Questions to `what_happened`. Tests look for facts in its answers, because sentences change."""

import re
import time
from datetime import datetime

from .cluster import PATIENCE

# What a reader in a hurry takes in.
FIRST_LINES = 4


def ask(client, about=None, **params):
    """Leaves no record."""
    params |= {"about": about} if about else {}
    return client.exec("what_happened", params, volatile=True, timeout=PATIENCE).output


def missing(text, *facts):
    """The facts that the text lacks. A fact may have several spellings, separated by `|`."""

    def has(word):
        # The job 11.4 is neither in 11.40 nor in a time.
        start = r"(?<!\d)(?<!\d[.:])" if word[0].isdigit() else ""
        return re.search(rf"{start}{re.escape(word)}(?!\d)", text, re.IGNORECASE)

    return [fact for fact in facts if not any(map(has, fact.split("|")))]


def times_in(text):
    return [datetime.fromisoformat(one) for one in re.findall(r"\d{4}-[\d-]+T[\d:.]+Z", text)]


def assert_names(text, *facts):
    assert not (lacks := missing(text, *facts)), f"no {lacks} in:\n{text}"


def wait_for_answer(client, about, *facts, after=None, **params):
    """Returns the first answer whose first lines have all facts. Records follow their events.

    With `after`, only lines with a later time count, so that an earlier incident does not pass.
    """
    until = time.monotonic() + PATIENCE
    while True:
        answer = ask(client, about, **params)
        lines = answer["answers"][:FIRST_LINES]
        lines = [one for one in lines if not after or max(times_in(one), default=after) > after]
        if not (lacks := missing("\n".join(lines), *facts)):
            return answer
        said = "\n".join(answer["answers"])
        assert time.monotonic() < until, f"no {lacks} in the first lines about {about}:\n{said}"
        time.sleep(0.3)
