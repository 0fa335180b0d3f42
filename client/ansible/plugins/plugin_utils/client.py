"""The connection to the cluster, and the form of a task's result."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from ansible.errors import AnsibleError
from ansible.plugins.action import ActionBase
from ansible.release import __version__ as ansible_version

if TYPE_CHECKING:
    import tiebeam

ANSIBLE_MIN = (2, 19)


@contextmanager
def connect() -> Iterator["tiebeam.Client"]:
    """A client for the cluster of the controller's `TIEBEAM_*` variables."""
    # Ansible itself only warns if a collection asks for a newer version.
    if tuple(map(int, ansible_version.split(".")[:2])) < ANSIBLE_MIN:
        raise AnsibleError("tiebeam.cluster needs ansible-core 2.19 or newer")
    try:
        import tiebeam
    except ImportError as error:
        raise AnsibleError("install the Python package tiebeam beside ansible-core") from error
    try:
        with tiebeam.Client() as client:
            yield client
    except (tiebeam.TiebeamError, OSError, ValueError) as error:
        raise AnsibleError(f"Tiebeam: {error}") from None


def render_diff(changes: Sequence[Mapping[str, Any]]) -> str:
    lines = []
    for change in changes:
        for sign, key in ("-", "old"), ("+", "value"):
            if key in change:
                lines.append(f"{sign} {change['path']}: {json.dumps(change[key])}\n")
    return "".join(lines)


class JobAction(ActionBase):
    """Runs on the controller, so that no parameter reaches a managed host or its logs."""

    _requires_connection = False
    _supports_check_mode = True

    def task_result(
        self, job: "tiebeam.JobResult", changed: bool, changes: Sequence[Mapping[str, Any]]
    ) -> dict[str, Any]:
        result = {"changed": changed, "job": job.job_id, "revision": job.revision}
        for warning in job.warnings:
            self._display.warning(warning)
        if not job.ok:
            message = f"job {job.job_id} ended {job.name}: {job.description}"
            return {**result, "failed": True, "msg": message, "outcome": job.name}
        if changes and self._task.diff:
            return {**result, "diff": {"prepared": render_diff(changes)}}
        return result
