"""Runs the loads from which `scripts/release --train` learns where RaftMQ spends its time.

It prints no figures. The compiler optimises less where these loads never go, so they cover the paths that
many messages take, without and with TLS and ACL.
"""

from argparse import Namespace
from contextlib import closing

from bench.benchmarks.security import secured
from bench.loads import sends
from bench.systems import RaftMq, System, new_folder, raftmq
from lib import remoting
from lib.broker_group import NODES
from lib.commands import find_raftmq, note

OPTIONS = {"--seconds": 1.5, "--port-offset": 21000}
SINGLE_MESSAGES = 2000
ANSWER_SECONDS = 60


def loads(seconds: float) -> list[str]:
    timed = f"--seconds {seconds} --warmup 0.5"
    shapes = [(1, 1, 1024), (1, 64, 1024), (64, 1, 1024), (4, 256, 128)]
    return [
        *(f"--topic send {sends(*shape)} {timed}" for shape in shapes),
        f"--topic lite --children 1000 {sends(4, 64, 128)} {timed}",
        f"drain --topic backlog --fill 50000 --connections 8 --batch 32 {timed}",
        "pop --topic backlog --messages 30000",
        "latency --topic latency --repeats 300",
        f"fanout --topic fanout --connections 50 --groups 25 --holds 100 --rate 200 --settle 0.2 {timed}",
        f"transactions --topic transactions {timed}",
        "queries --topic keys --fill 20000 --hits 100 --repeats 20 --settle 0",
    ]


def train(system: RaftMq, args: Namespace) -> None:
    system.group.command("topic", "create", "lite", "--queues", 1, "--type", "lite")
    for topic in ["send", "backlog", "latency", "fanout", "transactions", "keys", "grpc", "filtered"]:
        system.group.command("topic", "create", topic, "--queues", 8)
    for load in loads(args.seconds):
        note(load)
        system.run(load)
    # Two of three gRPC clients are connected to a follower, which forwards their calls.
    for node in NODES:
        address = system.group.client_address(node)
        grpc = System(system.generator, address, address_flag="--addr", login=system.login)
        for load in ["send", "receive"]:
            grpc.run(f"grpc --topic grpc --load {load} --messages 10000")


def send_and_filter(address: str, topic: str) -> None:
    """Uses what the load generator leaves out: delays, tags and SQL filters."""
    with closing(remoting.connect(address, ANSWER_SECONDS)) as client:
        for number in range(SINGLE_MESSAGES):
            delay = [{}, {"DELAY": 1}, {"TIMER_DELAY_MS": 200}][number % 3]
            properties = {"TAGS": f"tag{number % 4}", "KEYS": f"key{number}", "amount": number, **delay}
            pull = remoting.pull(topic, topic, 0, number // 4)
            for request in [remoting.send(topic, 0, b"x" * 200, properties),
                            pull.with_fields(subscription="tag0 || tag1"),
                            pull.with_fields(subscription="amount > 5", expressionType="SQL92")]:
                answer = client.call(request)
                if request.code == remoting.SEND:
                    remoting.check_answer(answer)


def main(args: Namespace) -> None:
    binary = find_raftmq()
    with new_folder() as data, raftmq(binary, data, offset=args.port_offset) as system:
        train(system, args)
        send_and_filter(system.group.client_address(system.leader + 1), "filtered")
    with secured(binary, args.port_offset, "both") as system:
        train(system, args)
