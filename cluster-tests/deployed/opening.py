"""Sets up the cluster of a plan, with its topics, its user and its running applications."""

import secrets
import time
from contextlib import ExitStack
from pathlib import Path

from lib.commands import retry, wait_until
from lib.network import address

from deployed.application import Application
from deployed.cluster import FOUNDERS, Cluster
from deployed.driver import Launcher
from deployed.history import History
from deployed.layout_changes import add_broker, add_node
from deployed.parallel import for_each
from deployed.plans import Plan
from deployed.shop import ORDERS, PARCELS, RETURNS, TOPICS
from deployed.stage import Stage
from deployed.survey import Surveyor
from deployed.traffic import Traffic
from deployed.workstation import Operator

GROUP_SETTINGS = {
    "no_forced_cleaning": "true",
    "transaction_timeout_ms": 3000,
    "transaction_check_interval_ms": 5000,
}
QUEUES = 2
FILLER = "Filler"
FILLER_BYTES = 75_000
# This many messages fill more than a segment.
FILLERS_PER_BROKER = 4
OLD_MESSAGES = 24


def open_stage(stack: ExitStack, binary: Path, folder: Path, plan: Plan, history: History) -> Stage:
    cluster = Cluster(stack, binary, folder, list(plan.clients), plan.has_balancer)
    history.accepts_plain_text = cluster.has_clients_without_tls
    operator = Operator(cluster, history)
    grow(operator, plan)
    if plan.has_mapped_port:
        cluster.map_port()
    create_topics(operator)
    if plan.has_old_topics:
        age_topics(operator)
    rules = [*(f"Topic:{topic}=Pub,Sub" for topic in TOPICS), "Group:billing-*=Sub", "Group:shipping-*=Sub"]
    token = operator.command("user", "add", "shop", *(f"--allow={rule}" for rule in rules)).strip()
    traffic = Traffic(history, plan.seed)
    applications = [
        Application(Launcher(cluster, history, client, token), operator, traffic.by_name)
        for client in plan.clients
    ]
    stage = Stage(cluster, history, operator, Surveyor(operator), traffic, applications)
    stage.in_each_application(Application.create_groups)
    stage.in_each_application(Application.start)
    stage.in_each_application(lambda application: traffic.start_producer(application.launcher))
    traffic.warm_up()
    return stage


def grow(operator: Operator, plan: Plan) -> None:
    cluster = operator.cluster
    cluster.load_balancer_files()
    for_each(FOUNDERS, lambda node: retry(lambda: operator.fetch(address(node), "/health/ready"), pause=0.3))
    operator.record_layout()
    for key, value in GROUP_SETTINGS.items():
        operator.command("settings", "set", key, value, "--yes")
    if plan.has_old_topics:
        # A broker group needs up to ten seconds to notice this, so it is set early.
        operator.command("settings", "set", "retention_ms", 1000, "--yes")
    for _ in range(len(FOUNDERS), plan.nodes):
        add_node(operator)
    cluster.load_balancer_files()
    for _ in range(1, plan.brokers):
        add_broker(operator)


def create_topics(operator: Operator) -> None:
    for topic in (ORDERS, RETURNS):
        operator.command("topic", "create", topic, "--queues", QUEUES)
    first_broker = min(operator.history.layouts[-1].replicas)
    operator.command(
        "topic", "create", PARCELS, "--queues", QUEUES, "--type", "fifo", "--broker", first_broker
    )


def age_topics(operator: Operator) -> None:
    """Lets a first message of every queue expire with its segment."""
    lines = operator.cluster.folder / "lines.txt"
    lines.write_text("old\n" * OLD_MESSAGES)
    for topic in TOPICS:
        operator.command("message", "send", topic, "--file", lines)
    operator.command("topic", "create", FILLER, "--queues", 1)
    brokers = len(operator.history.layouts[-1].replicas)
    # The command compresses large bodies, so they are random.
    bodies = [secrets.token_urlsafe(FILLER_BYTES) for _ in range(FILLERS_PER_BROKER * brokers)]
    lines.write_text("\n".join(bodies))
    operator.command("message", "send", FILLER, "--file", lines)
    lines.unlink()

    def have_expired() -> bool:
        time.sleep(0.5)
        queues = [queue for topic in TOPICS for queue in operator.get(f"/topics/{topic}")["queue_offsets"]]
        return all(queue["min_offset"] == queue["max_offset"] > 0 for queue in queues)

    wait_until(have_expired, "the first segments are deleted")
    operator.command("settings", "set", "retention_hours", 72, "--yes")
    operator.command("topic", "delete", FILLER, "--yes")
