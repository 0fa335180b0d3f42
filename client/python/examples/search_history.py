"""Prints who last changed `app/example`, and how all such jobs have ended."""

from datetime import datetime, timedelta, timezone

import tiebeam


def run(client: tiebeam.Client) -> None:
    """Looks back one day."""
    since = datetime.now(timezone.utc) - timedelta(days=1)
    for job in client.job_history(path="app/example", since=since, limit=5):
        print(job["job"], job["submitted"], job["user"], job.get("reason") or "")
    for row in client.history_counts("outcome", name="config_set", since=since).counts:
        print(row["count"], row["outcome"])


if __name__ == "__main__":
    with tiebeam.Client() as connected:
        run(connected)
