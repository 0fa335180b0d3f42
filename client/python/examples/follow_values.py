"""A service that follows its settings, until they say `stop: true`.

Try `tiebeam config set app/example/service '{port: 8080}'` beside it.
"""

import sys
import time

import tiebeam


def run(client: tiebeam.Client) -> None:
    """Keeps the last settings after a bad value, and while the cluster is away."""
    settings = None
    while True:
        try:
            settings = client.config_watch("app/example/service", settings)
        except tiebeam.Unreachable as error:
            print(error, file=sys.stderr)
            time.sleep(1)
            continue
        if not isinstance(settings, dict):
            print("the settings are no map", file=sys.stderr)
        elif settings.get("stop"):
            return
        else:
            print("port", settings.get("port"), flush=True)


if __name__ == "__main__":
    with tiebeam.Client() as connected:
        run(connected)
