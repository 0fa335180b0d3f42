"""The lookup `tiebeam.cluster.config`."""

from typing import Any

from ansible.plugins.lookup import LookupBase

from ..plugin_utils.client import connect

DOCUMENTATION = """
name: config
short_description: Read values of a Tiebeam cluster
description: Returns the value at each path. A missing path is an error, unless O(default) is given.
options:
  _terms:
    description: Paths, such as C(app/web/port).
    required: true
  default:
    description: The value of a missing path.
    type: raw
  reveal:
    description: Return secrets in clear. Give the task C(no_log).
    type: bool
    default: false
"""

EXAMPLES = """
- ansible.builtin.debug:
    msg: "{{ lookup('tiebeam.cluster.config', 'app/web/port', default=80) }}"
"""


class LookupModule(LookupBase):
    def run(self, terms: Any, variables: Any = None, **kwargs: Any) -> list[Any]:
        self.set_options(var_options=variables, direct=kwargs)
        reveal = self.get_option("reveal")
        default = {"default": kwargs["default"]} if "default" in kwargs else {}
        with connect() as client:
            # A play reads a value once for each host, so only a secret's read leaves a record.
            return [
                client.config_get(path, reveal=reveal, volatile=not reveal, **default)
                for path in terms
            ]
