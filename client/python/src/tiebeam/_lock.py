"""The one lock of all clients' shared state. It is held only for a few assignments.

A fork waits for it. Otherwise the child could inherit it from a thread that it does not have, and
would wait for ever.
"""

import os
import threading

LOCK = threading.Lock()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=LOCK.acquire, after_in_parent=LOCK.release, after_in_child=LOCK.release
    )
