"""The documentation of the action of the same name."""

DOCUMENTATION = """
module: definition
short_description: Make a Tiebeam cluster match a definition
description:
  - Runs the job C(cluster_apply) from the controller, or C(cluster_diff) in check mode.
  - All entries change in one revision, or none does.
options:
  definition:
    description: A map of sections, as C(tiebeam cluster export) prints it.
    type: dict
    required: true
  secrets:
    description: The secret for each C($secret), by name. It is never logged.
    type: dict
  prune:
    description:
      - Also remove what has left the definition.
      - Without a C(name), that is each unlisted entry of the listed sections, except values.
    type: bool
    default: false
  wait:
    description: Wait for the rollouts of the definition's templates, and fail if one has failed.
    type: bool
    default: false
  reason:
    description: The reason, which is kept in the job's record.
    type: str
"""

EXAMPLES = """
- tiebeam.cluster.definition:
    definition: "{{ lookup('file', 'cluster.yaml') | from_yaml }}"
    secrets: {web: "{{ web_password }}"}
  run_once: true
"""

RETURN = """
changes: {description: The diff., type: list, returned: always}
job: {description: The job's id., type: str, returned: always}
revision: {description: "The new revision, or null.", type: int, returned: always}
"""
