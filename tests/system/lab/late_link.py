"""A member that is online, and gets everything late."""

import asyncio
import contextlib
import threading
import time

from .cluster import PATIENCE, PORT

HIDDEN_PORT = PORT + 100


class Relay:
    """Forwards `port` to `hidden_port`. Bytes towards the server wait `delay_s`.

    A new delay also counts for the bytes that wait already.
    """

    def __init__(self, host, port=PORT, hidden_port=HIDDEN_PORT):
        self.host, self.port, self.hidden_port = host, port, hidden_port
        self.delay_s = 0
        self._listens = threading.Event()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)

    def __enter__(self):
        self._thread.start()
        assert self._listens.wait(PATIENCE), "the relay does not listen"
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join(PATIENCE)

    async def _serve(self):
        server = await asyncio.start_server(self._connect, self.host, self.port)
        self._listens.set()
        await asyncio.to_thread(self._stop.wait)
        server.close()

    async def _connect(self, from_peer, to_peer):
        with contextlib.closing(to_peer), contextlib.suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection(self.host, self.hidden_port)
            inward, outward = asyncio.Queue(), asyncio.Queue()
            await asyncio.gather(
                self._receive(from_peer, inward),
                self._receive(from_node, outward),
                self._send(inward, to_node, is_late=True),
                self._send(outward, to_peer, is_late=False),
            )

    async def _receive(self, reader, queue):
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                queue.put_nowait((time.monotonic(), data))
        queue.put_nowait(None)

    async def _send(self, queue, writer, is_late):
        with contextlib.closing(writer):
            while (piece := await queue.get()) and not writer.is_closing():
                arrival, data = piece
                while is_late and time.monotonic() < arrival + self.delay_s:
                    await asyncio.sleep(0.02)
                writer.write(data)


@contextlib.contextmanager
def behind_relay(cluster, node):
    """Restarts the node behind a `Relay`, which has no delay yet, and afterwards without it.

    The relay takes the node's own address, because members fall back to a former one.
    """
    assert node.stop() == 0
    node.settings |= {"listen": f"{node.host}:{HIDDEN_PORT}", "advertise": node.address}
    with Relay(node.host) as relay:
        node.start()
        cluster.output("node_wait_ready", nids=[node.id])
        yield relay
        relay.delay_s = 0
        assert node.stop() == 0
    del node.settings["listen"], node.settings["advertise"]
    node.start()
