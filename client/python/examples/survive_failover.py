"""Counts to 20, one change at a time. Kill the master meanwhile: none is lost or made twice."""

import time

import tiebeam

PATH = "app/example/counter"


def run(client: tiebeam.Client) -> None:
    """The client repeats a call on the next master, with the same request id."""
    for count in range(1, 21):
        change = client.jobs(reason="counting").config_set(path=PATH, value=count)
        print(count, "by job", change.job_id, flush=True)
        time.sleep(0.1)
    print("the counter is", client.config_get(PATH))


if __name__ == "__main__":
    with tiebeam.Client() as connected:
        run(connected)
