"""Questions to `what_happened`. Tests look for facts in its answers, because sentences change."""

import re
import time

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


def assert_names(text, *facts):
    assert not (lacks := missing(text, *facts)), f"no {lacks} in:\n{text}"


def wait_for_answer(client, about, *facts, lines=FIRST_LINES, **params):
    """Returns the first answer whose first lines have all facts. Records follow their events."""
    until = time.monotonic() + PATIENCE
    while True:
        answer = ask(client, about, **params)
        if not (lacks := missing("\n".join(answer["answers"][:lines]), *facts)):
            return answer
        said = "\n".join(answer["answers"])
        assert time.monotonic() < until, f"no {lacks} in the first lines about {about}:\n{said}"
        time.sleep(0.3)
