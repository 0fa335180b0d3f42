"""The task `tiebeam.cluster.definition`."""

from typing import Any

from ..plugin_utils.client import JobAction, connect

ARGUMENTS = {
    "definition": {"type": "dict", "required": True},
    "secrets": {"type": "dict", "no_log": True},
    "prune": {"type": "bool", "default": False},
    "reason": {"type": "str"},
    "wait": {"type": "bool", "default": False},
}


class ActionModule(JobAction):
    def run(self, tmp: Any = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        _, arguments = self.validate_argument_spec(ARGUMENTS)
        reason = arguments.pop("reason")
        waits = arguments.pop("wait") and not self._task.check_mode
        params = {name: value for name, value in arguments.items() if value is not None}
        name = "cluster_diff" if self._task.check_mode else "cluster_apply"
        with connect() as client:
            job = client.exec(name, params, check=False, reason=reason)
            changes = job.output["changes"] if job.ok else []
            result = {**self.task_result(job, bool(changes), changes), "changes": changes}
            if not (waits and job.ok):
                return result
            rollouts = client.exec("template_wait", {"job_id": job.job_id}, check=False)
        return {**self.task_result(rollouts, False, []), **result}
