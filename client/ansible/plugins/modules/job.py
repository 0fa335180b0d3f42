"""The documentation of the action of the same name."""

DOCUMENTATION = """
module: job
short_description: Run a Tiebeam job
description:
  - Runs a job from the controller, and waits for its end. A lost answer does not run it twice.
  - A job that does not end ok fails the task, and is not tried again.
  - A change runs only if its dry run shows a difference. Check mode ends after the dry run.
options:
  name:
    description: The job's name.
    type: str
    required: true
  params:
    description: The job's parameters. They are never logged.
    type: dict
    default: {}
  reason:
    description: The reason, which is kept in the job's record.
    type: str
"""

EXAMPLES = """
- tiebeam.cluster.job:
    name: device_reboot
    params: {devices: "{{ inventory_hostname }}"}
    reason: new kernel
"""

RETURN = """
output: {description: The job's output., type: raw, returned: always}
job: {description: The job's id., type: str, returned: always}
revision: {description: "The new revision, or null.", type: int, returned: always}
"""
