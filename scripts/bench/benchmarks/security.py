"""Measures the servers' CPU time for a message with plain text, ACL, TLS and both.

--profile also prints the leader's busiest functions; it needs perf and a binary with symbols (the Cargo
profile `profiling`). --handshakes instead measures latency and memory while that many handshakes stall.
"""

import socket
import ssl
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.loads import sends
from bench.rounds import Results, in_turn, with_range
from bench.systems import RaftMq, System, new_folder, raftmq
from bench.usage import measure_sends, memory_mib
from lib.broker_group import HOST, read_login
from lib.commands import Failure, find_raftmq, run
from lib.reports import publish, table

OPTIONS = {"--rounds": 5, "--seconds": 3.0, "--body-size": 128, "--handshakes": 0, "--port-offset": 21000,
           "--profile": False, "--write": False}
# A mode turns off parts of a secured group. Each part has a flag of the brokers and a variable of clients.
NO_TLS = {"--tls=disabled": "RAFTMQ_CLIENT_CA_FILE"}
NO_ACL = {"--acl=false": "RAFTMQ_CLIENT_TOKEN"}
MODES = {"plain text": NO_TLS | NO_ACL, "ACL": NO_TLS, "TLS": NO_ACL, "both": {}}


@contextmanager
def secured(binary: Path, offset: int, mode: str) -> Iterator[RaftMq]:
    with new_folder() as data, raftmq(binary, data, f"--secure -- {' '.join(MODES[mode])}", offset) as system:
        system.login = read_login(data, "client")
        for variable in MODES[mode].values():
            del system.login[variable]
        yield system


def profile(system: System, load: str) -> str:
    with new_folder() as folder, system.start(f"{load} --warmup 0 --seconds 4") as sending:
        run("perf", "record", "-q", "-o", folder / "data", "-p", system.pids[system.leader], "--", "sleep", 3)
        sending.output()
        report = run("perf", "report", "-q", "-i", folder / "data", "--sort", "symbol")
    return "\n".join(line.rstrip()[:130] for line in report.splitlines()[:20])


def measure_cost(binary: Path, args: Namespace) -> None:
    load = sends(4, 64, args.body_size)
    results = Results()
    for turn, mode in enumerate(in_turn(MODES, args.rounds)):
        with secured(binary, args.port_offset, mode) as system:
            system.send(f"{load} --seconds 0.5")
            results.add(mode, "sends", measure_sends(system, load, args.seconds))
            if args.profile and turn < len(MODES):
                print(f"the leader's busiest functions with {mode}:\n{profile(system, load)}")
    rows = ([mode, f"{results.median(mode, 'sends', 'servers_us'):.1f}",
             with_range(results.ratios(mode, "plain text", "sends", "servers_us"), ".2f")] for mode in MODES)
    text = f"CPU time of all three nodes for a message of {args.body_size} B, in {args.rounds} rounds.\n\n"
    text += table(["mode", "µs, median", "times plain text of the same round, median (range)"], rows)
    publish(text, "bench-security", args.write, "security.md")


def client_hello() -> bytes:
    output = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost")
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return output.read()


def measure_handshakes(binary: Path, args: Namespace) -> None:
    """Each connection sends a first message, which costs a key exchange and a signature, and then stalls.

    They all come from one address, and the measured client from another.
    """
    hello = client_hello()
    with secured(binary, args.port_offset, "both") as system:
        leader = (HOST, system.group.client_port(system.leader + 1))

        def probe(when: str) -> None:
            report = system.send(f"--in-flight 1 --seconds {args.seconds}")
            latency = "p50 {p50_us:.0f} µs, p99 {p99_us:.0f} µs, {errors} errors".format(**report)
            print(f"{when:24} {latency}; the leader has {memory_mib(system.pids[system.leader]):.0f} MiB")

        for _ in range(args.rounds):
            probe("normally")
            with ExitStack() as sockets, ThreadPoolExecutor() as pool:
                arriving = pool.submit(probe, "while handshakes arrive")
                for _ in range(args.handshakes):
                    connection = socket.create_connection(leader, source_address=("127.0.0.2", 0))
                    sockets.enter_context(connection).sendall(hello)
                arriving.result()
                probe("while they stall")


def main(args: Namespace) -> None:
    if args.handshakes and args.write:
        raise Failure("the report has no table of handshakes, so --write excludes --handshakes")
    (measure_handshakes if args.handshakes else measure_cost)(find_raftmq(), args)
