"""Clients of both protocols over TLS that read only when they are told to, as no official client does."""

from __future__ import annotations

import base64
import hmac
import json
import socket
import ssl
import struct
import uuid

SEND, PULL, POP = 10, 11, 200050
DATA, HEADERS, RESET, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
END_STREAM, END_HEADERS = 1, 4
WINDOW_BYTES = 1 << 30
POLL_SECONDS = 25
INVISIBLE_SECONDS = 3600
# Official clients wait this long for an answer.
TIMEOUT_SECONDS = 3


class Connection:
    def __init__(self, tls: ssl.SSLContext, port: int, token: str) -> None:
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1")
        self.user, _, self.secret = token.partition(":")
        self.requests = 0

    def signature(self, content: bytes) -> bytes:
        return hmac.digest(self.secret.encode(), content, "sha1")

    def read(self, count: int) -> bytes:
        content = bytearray()
        while len(content) < count:
            part = self.socket.recv(min(count - len(content), 1 << 16))
            if not part:
                raise ConnectionError("the broker has closed the connection")
            content += part
        return bytes(content)


class PullClient(Connection):
    def request(self, code: int, body: bytes = b"", **values: object) -> None:
        self.requests += 1
        fields = {name: str(value) for name, value in sorted({**values, "AccessKey": self.user}.items())}
        signature = self.signature("".join(fields.values()).encode() + body)
        fields["Signature"] = base64.b64encode(signature).decode()
        header = json.dumps({"code": code, "opaque": self.requests, "extFields": fields}).encode()
        self.socket.sendall(struct.pack("!2I", len(header) + len(body) + 4, len(header)) + header + body)

    def answer(self) -> bytes:
        """Returns the body of the next answer, which has to be a success."""
        frame_bytes, header_bytes = struct.unpack("!2I", self.read(8))
        header = json.loads(self.read(header_bytes))
        if header["code"] != 0:
            raise ConnectionError(f"code {header['code']}: {header.get('remark')}")
        return self.read(frame_bytes - header_bytes - 4)

    def send(self, topic: str, queue: int, body: bytes) -> None:
        self.request(SEND, body, topic=topic, queueId=queue, producerGroup=self.user, defaultTopic="TBW102",
                     defaultTopicQueueNums=1, sysFlag=0, flag=0, bornTimestamp=0)
        self.answer()

    def ask(self, group: str, topic: str, queue: int, offset: int) -> None:
        """Asks for the next message of a queue, without reading the answer."""
        self.request(PULL, consumerGroup=group, topic=topic, queueId=queue, queueOffset=offset, maxMsgNums=1,
                     sysFlag=6, commitOffset=0, suspendTimeoutMillis=POLL_SECONDS * 1000, subscription="*",
                     subVersion=0)


class PopClient(PullClient):
    def ask(self, group: str, topic: str, queue: int, offset: int) -> None:
        self.request(POP, consumerGroup=group, topic=topic, queueId=queue, maxMsgNums=1, initMode=0,
                     invisibleTime=INVISIBLE_SECONDS * 1000, pollTime=POLL_SECONDS * 1000, bornTime=0)


def varint(number: int) -> bytes:
    digits = [number >> shift & 0x7F for shift in range(0, max(number.bit_length(), 1), 7)]
    return bytes([digit | 0x80 for digit in digits[:-1]] + digits[-1:])


def field(number: int, value: int | bytes) -> bytes:
    """Encodes one protobuf field."""
    if isinstance(value, int):
        return varint(number * 8) + varint(value)
    return varint(number * 8 + 2) + varint(len(value)) + value


def resource(name: str) -> bytes:
    """Encodes a topic or a group as the first field of a message."""
    return field(1, field(2, name.encode()))


class GrpcClient(Connection):
    """Its requests have to be small, as it ignores the broker's flow control."""

    def __init__(self, tls: ssl.SSLContext, port: int, token: str) -> None:
        super().__init__(tls, port, token)
        self.id = uuid.uuid4().hex
        self.responses: dict[int, bytearray] = {}
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.write_frame(SETTINGS, 0, 0, b"\0\4" + WINDOW_BYTES.to_bytes(4, "big"))
        self.write_frame(WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4, "big"))

    def write_frame(self, kind: int, flags: int, stream: int, content: bytes) -> None:
        header = len(content).to_bytes(3, "big") + struct.pack("!BBI", kind, flags, stream)
        self.socket.sendall(header + content)

    def call(self, method: str, request: bytes) -> None:
        self.requests += 1
        stream = 2 * self.requests - 1
        date = "19700101T000000Z"
        signature = self.signature(date.encode()).hex()
        headers = [
            (":method", "POST"),
            (":scheme", "https"),
            (":authority", "127.0.0.1"),
            (":path", f"/apache.rocketmq.v2.MessagingService/{method}"),
            ("content-type", "application/grpc"),
            ("x-mq-client-id", self.id),
            ("x-mq-date-time", date),
            ("authorization", f"MQv2-HMAC-SHA1 Credential={self.user}, Signature={signature}"),
        ]
        literals = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers)
        self.write_frame(HEADERS, END_HEADERS, stream, literals.encode())
        self.write_frame(DATA, END_STREAM, stream, len(request).to_bytes(5, "big") + request)

    def answer(self) -> bytes:
        """Returns the responses of the next call that ends, which has to be a success."""
        while True:
            header = self.read(9)
            kind, flags, stream = struct.unpack("!3xBBI", header)
            content = self.read(int.from_bytes(header[:3], "big"))
            if kind == DATA:
                self.responses.setdefault(stream, bytearray()).extend(content)
            elif kind == RESET or kind == HEADERS and flags & END_STREAM:
                responses = bytes(self.responses.pop(stream, b""))
                if field(1, 20000) not in responses[:12]:
                    raise ConnectionError(f"a call has failed: {responses[:200]!r}")
                return responses

    def send(self, topic: str, queue: int, body: bytes) -> None:
        message = resource(topic) + field(3, field(3, uuid.uuid4().hex.encode())) + field(4, body)
        self.call("SendMessage", field(1, message))
        self.answer()

    def ask(self, group: str, topic: str, queue: int, offset: int) -> None:
        times = field(5, field(1, INVISIBLE_SECONDS)) + field(7, field(1, POLL_SECONDS))
        self.call("ReceiveMessage", resource(group) + field(2, resource(topic)) + field(4, 1) + times)
