"""Waits for records, which reach the history after the answers that they tell of."""

import pytest
import tiebeam

from .cluster import Cluster, wait_for


def wait_for_record(cluster: Cluster, job: str) -> str:
    """Waits until the job's final record is in the history, and returns the job's id."""

    def is_final() -> bool:
        page = cluster.client.call("job_history", [{"job": job}], idempotent=True)
        return any(record.get("index") for record in page["records"])

    wait_for(f"the record of {job}", is_final)
    return job


def wait_for_access_records(cluster: Cluster, name: str = "witness") -> None:
    """Waits until the master has recorded all accesses so far. Makes a witness with this name.

    Repeats are recorded when their window of 10 s ends. The witness's window ends after the others.
    """
    witness = cluster.user(name, "exausers")
    for _ in range(2):
        with pytest.raises(tiebeam.Forbidden):
            witness.exec("user_delete", {"username": "admin"})

    def denials() -> int:
        return sum(one.get("audit") == "denied" for one in cluster.client.history(user=name))

    wait_for("the repeated denial", lambda: denials() == 2, pause=0.5)
