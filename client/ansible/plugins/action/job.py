"""The task `tiebeam.cluster.job`."""

from typing import Any

from ..plugin_utils.client import JobAction, connect

ARGUMENTS = {
    "name": {"type": "str", "required": True},
    "params": {"type": "dict", "default": {}, "no_log": True},
    "reason": {"type": "str"},
}


class ActionModule(JobAction):
    def run(self, tmp: Any = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        _, arguments = self.validate_argument_spec(ARGUMENTS)
        name, params, reason = (arguments[key] for key in ARGUMENTS)
        with connect() as client:
            kind = client.job_desc(name).kind
            is_dry = kind == "modify" or (kind == "act" and self._task.check_mode)
            job = client.exec(name, params, check=False, reason=reason, dry_run=is_dry)
            plan = job.plan or {}
            changes = plan.get("diff", [])
            # Only a dry run tells whether a job writes outside the configuration, such as a permit.
            changed = kind == "act" or bool(changes) or "irreversible" in plan
            if job.ok and kind == "modify" and changed and not self._task.check_mode:
                job = client.exec(name, params, check=False, reason=reason)
        changed = changed and (job.ok or kind == "act")
        return {**self.task_result(job, changed, changes), "output": job.output}
