"""Checks that the operator makes directly, and small chores that the manual gives to operators."""

import socket
from contextlib import closing, suppress
from functools import partial

from lib import remoting
from lib.commands import Failure, retry, wait_until
from lib.network import address

from deployed.application import Application
from deployed.clients import CLIENTS
from deployed.history import Kind, Span, now_ms
from deployed.judges.ledger import Ledger
from deployed.shop import ORDERS
from deployed.stage import Stage
from deployed.workstation import ANSWER_SECONDS, PATIENCE_SECONDS, Operator

REPLICAS = 3
NO_PERMISSION = 16
# A client that has not reported a result after this time has lost its connection.
STRANDED_MS = 10_000
# The report of a result times out after this time.
REPORT_MS = 3000
# A client can go on using a dead connection for this long.
RECONNECTION_MS = 35_000


def check_layout(operator: Operator, is_even: bool = False) -> None:
    """Checks that all nodes are up and each broker group has its voters."""

    def check() -> None:
        layout = operator.get("/layout")
        states = {node["node"]: node["is_up"] for node in layout["nodes"]}
        voters = {len(broker["voters"] or []) for broker in layout["brokers"]}
        if states != dict.fromkeys(operator.cluster.nodes, True) or voters != {REPLICAS}:
            raise Failure(f"the layout has the nodes {states} and the broker groups {layout['brokers']}")
        for name, each in (("replicas", REPLICAS), ("leaders", 1)) if is_even else ():
            counts = [node[name] for node in layout["nodes"]]
            if sum(counts) != each * len(layout["brokers"]) or max(counts) - min(counts) > 1:
                raise Failure(f"the {name} of the nodes are not within one of even: {counts}")

    try:
        retry(check, PATIENCE_SECONDS / 3, pause=1)
    except Failure as failure:
        operator.history.complain(str(failure))


def check_logins(operator: Operator) -> None:
    """Checks that each replica refuses a send without a login."""

    def code_at(ip: str, port: int) -> int:
        plain = socket.create_connection((ip, port), ANSWER_SECONDS)
        with closing(remoting.Connection(operator.tls.wrap_socket(plain, server_hostname=ip))) as connection:
            return connection.call(remoting.send(ORDERS, 0, b"stranger")).code

    for broker, nodes in operator.history.layouts[-1].replicas.items():
        members = operator.get_at(address(nodes[0]), f"/brokers/{broker}")["members"]
        port = next(int(one["client_address"].split(":")[1]) for one in members if one["client_address"])
        for node in nodes:
            if (code := code_at(address(node), port)) != NO_PERMISSION:
                operator.history.complain(f"{broker} on node {node} answers a stranger with the code {code}")


def wait_for_all_kinds_everywhere(stage: Stage) -> None:
    """Waits until each broker group of the orders has stored plain, delayed and committed messages."""

    def has_all_kinds(broker: str) -> bool:
        stored = stage.operator.items(f"/topics/{ORDERS}/messages", broker=broker)
        names = (name for one in stored for name in one["keys"])
        kinds = {stage.traffic.by_name[name].kind for name in names if name in stage.traffic.by_name}
        return kinds >= {Kind.PLAIN, Kind.DELAYED, Kind.COMMITTED}

    for broker in stage.operator.brokers_of(ORDERS):
        wait_until(partial(has_all_kinds, broker), f"{broker} has stored every kind of message")


def end_stranded_transactions(stage: Stage) -> None:
    """Ends the open transactions of the clients that may no longer answer the broker's checks."""
    for open_one in stage.operator.items("/transactions"):
        message = stage.traffic.by_name[open_one["content"]["keys"][0]]
        is_old = now_ms() - open_one["stored_ms"] > STRANDED_MS
        if is_old and message.errors and not CLIENTS[message.client].answers_checks:
            end = "commit" if message.kind is Kind.COMMITTED else "rollback"
            position = f"{open_one['broker']}/{open_one['offset']}"
            stage.operator.command("transaction", end, position, "--yes")


def release_stranded_messages(application: Application) -> None:
    """Releases the messages whose result a client has failed to report in a fault, and never repeats."""
    if application.client.repeats_acks:
        return
    operator = application.operator
    for group in (application.billing, application.shipping):
        in_flight = operator.items(f"/groups/{group}/in-flight")
        # Producers go on sending, so an earlier ledger would lack some of these messages.
        ledger = Ledger(application.history)
        for held in in_flight:
            message = ledger.messages[held["content"]["keys"][0]]
            for last in ledger.deliveries(group, message)[-1:]:
                is_finished = held["popped_ms"] <= last.ended_ms < now_ms() - STRANDED_MS
                report = Span(began_ms=last.ended_ms, ended_ms=last.ended_ms + REPORT_MS)
                if is_finished and ledger.faults_around(report, RECONNECTION_MS):
                    position = "{broker}/{queue}/{offset}".format(**held)
                    # The lease may have ended by itself meanwhile.
                    with suppress(Failure):
                        operator.command("group", "release", group, held["topic"], position, "--yes")
