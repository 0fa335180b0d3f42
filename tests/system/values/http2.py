"""Just enough HTTP/2 for thousands of connections in one thread, with one call at a time on each.

Both `tiebeam` and etcd's clients speak HTTP/2. The headers of answers are not decoded.
"""

import asyncio
import ssl
import struct

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = INITIAL_WINDOW_SIZE = 4
STATIC_TABLE = 61
# No run receives this much on one connection, so the window is never renewed.
WINDOW = 1 << 30


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def _string(text):
    return (bytes([len(text)]) if len(text) < 127 else b"\x7f" + varint(len(text) - 127)) + text


def _frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def tls_context(ca_file):
    tls = ssl.create_default_context(cafile=ca_file)
    tls.set_alpn_protocols(["h2"])
    return tls


class Connection:
    def __init__(self, host, port, headers):
        self._place, self.headers = (host, port), headers
        self._stream = -1
        self._table = []
        self.received_bytes = 0

    async def open(self, tls, source=None):
        options = {"ssl": tls, "local_addr": source and (source, 0)}
        self._reader, self._writer = await asyncio.open_connection(*self._place, **options)
        settings = _frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW))
        window = _frame(WINDOW_UPDATE, 0, 0, WINDOW.to_bytes(4))
        self._writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + window)
        return self

    def close(self):
        self._writer.transport.abort()

    def _header(self, pair):
        if pair in self._table:
            return bytes([128 | (STATIC_TABLE + 1 + self._table.index(pair))])
        self._table.insert(0, pair)
        return b"\x40" + b"".join(_string(text.encode()) for text in pair)

    def send(self, path, body, flags=END_STREAM):
        self._stream += 2
        headers = {":method": "POST", ":scheme": "https", ":path": path}
        headers |= {":authority": "{}:{}".format(*self._place)} | self.headers
        block = b"".join(map(self._header, headers.items()))
        head = _frame(HEADERS, END_HEADERS, self._stream, block)
        self._writer.write(head + _frame(DATA, flags, self._stream, body))

    async def receive(self):
        """The next piece of the answer's body, and whether it is the last."""
        while True:
            head = await self._reader.readexactly(9)
            kind, flags, stream = struct.unpack(">BBI", head[3:])
            payload = await self._reader.readexactly(int.from_bytes(head[:3]))
            self.received_bytes += len(head) + len(payload)
            if kind in (SETTINGS, PING) and not flags & ACK:
                self._writer.write(_frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == GOAWAY or (kind, stream) == (RST_STREAM, self._stream):
                raise ConnectionResetError(payload)
            elif kind in (DATA, HEADERS) and stream == self._stream:
                return payload if kind == DATA else b"", bool(flags & END_STREAM)

    async def post(self, path, body):
        self.send(path, body)
        answer, is_last = b"", False
        while not is_last:
            piece, is_last = await self.receive()
            answer += piece
        return answer
