"""The operator's workstation, which runs commands and reads the HTTP API."""

import json
import os
import ssl
import subprocess
import time
from collections import defaultdict
from contextlib import suppress
from http.client import HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

from lib.commands import Failure, retry
from lib.network import address

from deployed.cluster import HTTP_PORT, Cluster
from deployed.history import FaultKind, History, Layout, now_ms

Json = dict[str, Any]

ANSWER_SECONDS = 10
PATIENCE_SECONDS = 90
PAGE_ITEMS = 1000
# These are exit statuses of `raftmq`.
UNAVAILABLE = 5
REFUSED = 6
OUTCOME_UNKNOWN = 7


class Operator:
    def __init__(self, cluster: Cluster, history: History) -> None:
        self.cluster = cluster
        self.history = history
        self.tls = ssl.create_default_context(cafile=cluster.admin_login["RAFTMQ_CLIENT_CA_FILE"])
        self.idle_connections: dict[str, list[HTTPSConnection]] = defaultdict(list)

    def reachable_nodes(self) -> list[int]:
        faults = [fault for fault in self.history.faults if fault.covers(now_ms())]
        away = {node for fault in faults if fault.kind is not FaultKind.FULL_DISK for node in fault.nodes}
        return [node for node in self.cluster.nodes if node not in away]

    def command(self, *words: object) -> str:
        """Runs a command of `raftmq`, and repeats it while the cluster cannot say that it has succeeded."""
        text = " ".join(map(str, words))
        deadline = time.monotonic() + PATIENCE_SECONDS
        may_have_happened = False
        while True:
            nodes = ",".join(f"{address(node)}:{HTTP_PORT}" for node in self.reachable_nodes())
            done = subprocess.run(
                [self.cluster.binary, *map(str, words), "--addr", nodes],
                env={**os.environ, **self.cluster.admin_login},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
            )
            with (self.cluster.folder / "commands.log").open("a") as log:
                log.write(f"{now_ms()} $ raftmq {text}\n{done.stdout}{done.stderr}status {done.returncode}\n")
            if done.returncode == 0 or (done.returncode == REFUSED and may_have_happened):
                return done.stdout
            if done.returncode not in (UNAVAILABLE, OUTCOME_UNKNOWN) or time.monotonic() > deadline:
                raise Failure(f"`raftmq {text}` ends with status {done.returncode}: {done.stderr.strip()}")
            may_have_happened |= done.returncode == OUTCOME_UNKNOWN
            time.sleep(0.5)

    def fetch(self, ip: str, path: str) -> str:
        """Reuses a connection if it can, because handshakes would take much of the nodes' processor time."""
        with suppress(IndexError, OSError, HTTPException):
            return self.fetch_with(self.idle_connections[ip].pop(), path)
        try:
            return self.fetch_with(
                HTTPSConnection(ip, HTTP_PORT, timeout=ANSWER_SECONDS, context=self.tls), path
            )
        except (OSError, HTTPException) as error:
            raise Failure(f"{ip} does not answer {path}: {error!r}") from None

    def fetch_with(self, http: HTTPSConnection, path: str) -> str:
        token = self.cluster.admin_login["RAFTMQ_CLIENT_TOKEN"]
        http.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        response = http.getresponse()
        text = response.read().decode()
        self.idle_connections[http.host].append(http)
        if response.status != 200:
            raise Failure(f"{http.host} answers {path} with {response.status}: {text}")
        return text

    def get_at(self, ip: str, path: str, **query: object) -> Json:
        answer: Json = json.loads(self.fetch(ip, f"/api/v1{quote(path)}?{urlencode(query)}"))
        return answer

    def get(self, path: str, **query: object) -> Json:
        """Returns the first complete answer that any node gives."""

        def ask_nodes() -> Json:
            problem = ""
            for node in self.reachable_nodes():
                try:
                    answer = self.get_at(address(node), path, **query)
                except Failure as failure:
                    problem = str(failure)
                    continue
                if not answer.get("warnings"):
                    return answer
                problem = f"node {node} answers {path} with the warnings {answer['warnings']}"
            raise Failure(problem)

        return retry(ask_nodes, PATIENCE_SECONDS, pause=0.5)

    def items(self, path: str, **query: object) -> list[Json]:
        page = self.get(path, limit=PAGE_ITEMS, **query)
        items: list[Json] = page["items"]
        while page["after"]:
            page = self.get(path, limit=PAGE_ITEMS, after=page["after"], **query)
            items += page["items"]
        return items

    def dead_letters(self, group: str) -> list[Json]:
        return self.items(f"/groups/{group}/dead-letters")

    def brokers_of(self, topic: str) -> list[str]:
        return sorted(self.get(f"/topics/{topic}")["brokers"])

    def leader_of(self, broker: str) -> int:
        def ask() -> int:
            placements = self.get("/layout")["brokers"]
            if leader := next(one["leader"] for one in placements if one["broker"] == broker):
                return int(leader)
            raise Failure(f"{broker} has no leader")

        return retry(ask, PATIENCE_SECONDS, pause=0.5)

    def record_layout(self) -> None:
        replicas = {one["broker"]: one["nodes"] for one in self.get("/layout")["brokers"]}
        self.history.layouts.append(Layout(now_ms(), list(self.cluster.nodes), replicas))
