"""The one list of the clients' own bugs that make a promise impossible.

docs/reference/compatibility.md shows this list, and a test compares the two.
"""

from dataclasses import dataclass

from deployed.clients import CPP_REMOTING
from deployed.history import Rule
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Signature, Violation


@dataclass(frozen=True)
class ClientBug:
    """A bug without a signature excuses nothing: the harness avoids it, or cannot tell it from a fault."""

    client: str
    version: str
    reason: str
    remedy: str
    signature: Signature | None = None

    def row(self) -> str:
        return f"| {self.client} | {self.version} | {self.reason} | {self.remedy} |"


def fails_unseen_message(violation: Violation, ledger: Ledger) -> bool:
    clients = {one.client for one in ledger.history.instances if one.base == violation.base}
    is_of_cpp = violation.rule in (Rule.NOT_REPEATED, Rule.UNTRIED) and clients == {CPP_REMOTING.name}
    return is_of_cpp and ledger.is_dead(violation.base, violation.messages[0])


CLIENT_BUGS = (
    ClientBug(
        "C++, as in the Python package `rocketmq`",
        "the one in 0.4.4",
        "A consumer can hang for good if a rebalance takes a queue away and the next one gives it back.",
        "Run one instance in each consumer group, and stop it before you start the next version.",
    ),
    ClientBug(
        "C++, as in the Python package `rocketmq`",
        "the one in 0.4.4",
        "If the listener fails a message, all messages of the same pull fail, even unseen ones.",
        "Look for healthy messages among the dead letters, and resend them.",
        fails_unseen_message,
    ),
    ClientBug(
        "C++, as in the Python package `rocketmq`",
        "up to 1.2.4",
        "A push consumer commits past a failed message even if it could not send it back. RaftMQ repairs "
        "this [where it can notice it](../internals/hand-backs.md#what-the-broker-cannot-see), but a busy "
        "consumer also drops some in a healthy cluster.",
        "Upgrade the client, or retry inside the listener and never fail a message.",
    ),
    ClientBug(
        "C++, as in the Python package `rocketmq`",
        "the one in 0.4.4",
        "`send_orderly` repeats a failed attempt in another queue, so a failover can break the order.",
        "Pass `retry_times=0`, and repeat a failed send yourself.",
    ),
    ClientBug(
        "C++ and Go, with remoting",
        "1.x and 2.1.2",
        "The clients have no TLS, so a cluster from `raftmq init --secure` refuses them.",
        'Set `tls = "permissive"` on the nodes. The clients still have to log in.',
    ),
    ClientBug(
        "Python, with gRPC",
        "5.1.2",
        "A push consumer never repeats a result that it could not report, so the message stays in flight "
        "for three hours.",
        "Run `raftmq group release`, or restart the consumer.",
    ),
    ClientBug(
        "Go and Python, with gRPC",
        "5.1.4 and 5.1.2",
        "After a lost connection, a producer answers no check of a transaction for five to ten minutes.",
        "End such a transaction with `raftmq transaction commit` or `rollback`, or restart the producer.",
    ),
)
