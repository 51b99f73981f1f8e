"""The part of dqlite's wire protocol that the tests need."""

import socket
import struct

LEADER, OPEN, EXEC_SQL, QUERY_SQL, ADD, ASSIGN, REMOVE, CLUSTER, TRANSFER = 0, 3, 8, 9, 12, 13, 14, 16, 17
VOTER, STANDBY = 0, 1
PROTOCOL_VERSION, FAILURE, WORD = 1, 0, 8


def encode(value):
    return struct.pack("<Q", value) if isinstance(value, int) else value.encode() + bytes(WORD - len(value) % WORD)


class Client:
    def __init__(self, address):
        with socket.create_connection(tuple(address.rsplit(":", 1)), timeout=3) as connection:
            self.stream = connection.makefile("rwb")
        self.stream.write(encode(PROTOCOL_VERSION))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stream.close()

    def call(self, request, *values):
        """Sends a request. `number` and `text` then read the fields of the response."""
        body = b"".join(map(encode, values))
        self.stream.write(struct.pack("<IB3x", len(body) // WORD, request) + body)
        self.stream.flush()
        if len(header := self.stream.read(WORD)) < WORD:
            raise OSError("dqlite closed the connection")
        words, response = struct.unpack("<IB3x", header)
        self.unread = self.stream.read(words * WORD)
        if response == FAILURE:
            raise OSError(f"dqlite error {self.number()}: {self.text()}")
        return self

    def number(self):
        value, self.unread = self.unread[:WORD], self.unread[WORD:]
        return int.from_bytes(value, "little")

    def text(self):
        value = self.unread.partition(b"\0")[0].decode()
        self.unread = self.unread[len(encode(value)) :]
        return value

    def leader(self):
        return self.call(LEADER, 0).number(), self.text()

    def members(self):
        rows = [(self.number(), self.text(), self.number()) for _ in range(self.call(CLUSTER, 1).number())]
        return [{"member": str(n), "number": n, "address": at, "votes": role == VOTER} for n, at, role in rows]
