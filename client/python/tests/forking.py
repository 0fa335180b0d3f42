"""A program that forks with an open client, and fails if a process gets a wrong answer.

It needs a process without other threads. A thread that serves TLS may hold one of OpenSSL's locks
at the fork, and the child's first handshake would then wait for ever.
"""

import os
import signal
import threading

import tiebeam


def in_child(work):
    """Runs `work` in a forked child, and returns the child's process id."""
    pid = os.fork()
    if pid == 0:
        signal.alarm(60)
        try:
            os._exit(0 if work() else 1)
        finally:
            os._exit(2)
    return pid


def main():
    def echoes(number):
        return all(client.exec("echo", {"n": number}).output == {"n": number} for _ in range(10))

    with tiebeam.Client.from_environment(timeout=20, learn=False) as client:
        assert echoes(0)
        assert threading.active_count() == 1, threading.enumerate()
        # One child goes first, because several would break a shared connection and replace it.
        for numbers in [1], [2, 3, 4, 5]:
            children = [in_child(lambda n=n: echoes(n) and not client.close()) for n in numbers]
            statuses = [os.waitpid(pid, 0)[1] for pid in children]
            assert not any(statuses), statuses
        # A call that is not idempotent would fail on a connection that a child has spoilt.
        assert client.call("job_list")


if __name__ == "__main__":
    main()
