"""The protocol of cluster-tests/deployed/README.md, which the drivers of both Python packages speak."""

import itertools
import json
import os
import sys
import threading
import traceback
from abc import ABC, abstractmethod
from concurrent.futures import Future
from typing import Any

Json = dict[str, Any]


class Driver(ABC):
    def __init__(self) -> None:
        self.settings: Json = json.loads(sys.argv[1])
        self.user, self.secret = os.environ["RAFTMQ_CLIENT_TOKEN"].split(":", 1)
        self.questions: dict[int, Future[bool]] = {}
        self.question_ids = itertools.count(1)
        self.is_stopping = threading.Event()
        # The C++ library prints to the standard output, which must carry nothing but the protocol.
        self.output = os.dup(sys.stdout.fileno())
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())

    @abstractmethod
    def start_producer(self) -> Any:
        """Returns a client that has the method `shutdown`."""

    @abstractmethod
    def start_consumer(self) -> Any:
        """Returns a client that has the method `shutdown`."""

    @abstractmethod
    def send(self, request: Json) -> None: ...

    def ask(self, event: str, body: bytes) -> bool:
        """Reports a delivery or the check of a transaction, and waits for the answer."""
        question = next(self.question_ids)
        answer = self.questions[question] = Future()
        self.report(event=event, id=question, name=body.decode())
        return answer.result()

    def report(self, **line: object) -> None:
        """Prints a line with a single write, so that the lines of several threads do not mix."""
        os.write(self.output, f"{json.dumps(line)}\n".encode())

    def run(self) -> None:
        """Ends with `os._exit`, because the clients' threads would keep the process alive."""
        # A listener can need an answer before the start has returned.
        threading.Thread(target=self.serve).start()
        try:
            client = self.start_consumer() if "filters" in self.settings else self.start_producer()
            self.report(event="started")
            self.is_stopping.wait()
            client.shutdown()
        except Exception:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def serve(self) -> None:
        for request in map(json.loads, sys.stdin):
            if request["op"] == "send":
                threading.Thread(target=self.send_and_report, args=[request]).start()
            elif request["op"] == "answer":
                self.questions.pop(request["id"]).set_result(request["ok"])
            else:
                self.is_stopping.set()
        os._exit(1)

    def send_and_report(self, request: Json) -> None:
        error = ""
        try:
            self.send(request)
        except Exception as failure:
            error = f"{type(failure).__name__}: {failure}"[:1000]
        self.report(event="sent", id=request["id"], error=error)
