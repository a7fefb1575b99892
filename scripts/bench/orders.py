"""Sends bodies that differ. `raftmq bench` repeats one body, which would compress to nearly nothing."""

import json
import random
import secrets
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache

from lib.commands import Failure
from lib.remoting import Frame, connect, now_ms

CONNECTIONS = 4
IN_FLIGHT = 256
# Their text is far longer than a block of the archive.
ORDERS = 50_000

Queue = tuple[str, int]


@cache
def bodies(size: int) -> list[bytes]:
    """Returns pieces of a list of orders in JSON, with fixed names and random values."""
    rng = random.Random(0)
    text = json.dumps([
        {
            "order": rng.randbytes(16).hex(),
            "customer": rng.randrange(10**8),
            "status": rng.choice(["created", "paid", "shipped", "returned"]),
            "article": f"SKU-{rng.randrange(10**6)}",
            "price": rng.randrange(10**5) / 100,
        }
        for _ in range(ORDERS)
    ]).encode()
    return [text[at : at + size] for at in range(0, len(text) - size, size)]


def header_template(queue: Queue, key_prefix: str) -> bytes:
    """Returns the header of a send, with places for its time, the end of its unique key and its opaque."""
    properties = f"UNIQ_KEY\x01{key_prefix}%016X\x02WAIT\x01true\x02"
    values = ["orders", queue[0], "TBW102", 8, queue[1], 0, "%d", 0, properties]
    fields = json.dumps(dict(zip("abcdefghi", map(str, values), strict=True)), separators=(",", ":"))
    header = f'{{"code":310,"extFields":{fields},"flag":0,"language":"OTHER","opaque":%d,"version":407}}'
    return header.encode()


def send_orders(address: str, queues: Sequence[Queue], size: int, messages: int) -> None:
    """Sends to the queues in turn. No send may fail."""
    texts = bodies(size)

    def frame(templates: list[bytes], number: int, born_ms: int) -> bytes:
        header = templates[number % len(templates)] % (born_ms, number, number)
        return Frame(header, texts[number % len(texts)]).encode()

    def send_share(share: int) -> None:
        # Each connection is a producer whose keys ascend, or the leader would search for duplicates.
        key_prefix = secrets.token_hex(8).upper()
        templates = [header_template(queue, key_prefix) for queue in queues]
        with closing(connect(address, 60)) as connection:
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for first in range(share * IN_FLIGHT, messages, CONNECTIONS * IN_FLIGHT):
                numbers = range(first, min(first + IN_FLIGHT, messages))
                born_ms = now_ms()
                connection.socket.sendall(b"".join([frame(templates, number, born_ms) for number in numbers]))
                for _ in numbers:
                    # Parsing each header would take CPU time from the nodes.
                    if b'"code":0,' not in (header := connection.read_frame().raw_header):
                        raise Failure(f"a send has failed: {header.decode()}")

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(send_share, range(CONNECTIONS)))
