"""Hosts as network namespaces on one switch, without a route to the machine's own network."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from lib.commands import Failure, run

Process = subprocess.Popen[bytes]


def wait_for(what: str, condition: Callable[[], object], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    cause = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except Failure as failure:
            cause = f": {failure}"
        time.sleep(0.5)
    raise Failure(f"waited {seconds} s for {what}{cause}")


def address(number: int) -> str:
    return f"192.0.2.{number}"


class Namespace:
    """A network namespace whose processes all end with `stack`."""

    def __init__(self, stack: ExitStack, logs: Path) -> None:
        self.stack = stack
        self.logs = logs
        self.processes: list[Process] = []
        command = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo && exec cat"]
        owner = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0)
        )
        if not (owner.stdout and owner.stdout.readline()):
            raise Failure("cannot create a network namespace: run this as root")
        self.pid = owner.pid
        self.enter = ["nsenter", "--net", f"--target={self.pid}"]
        stack.callback(self.kill_processes)

    def run(self, *command: object, env: Mapping[str, str] = {}) -> str:
        return run(*self.enter, "timeout", "--foreground", 90, *command, env=env)

    def start(self, name: str, *command: object, env: Mapping[str, str] = {}) -> Process:
        """Starts a program that writes to NAME.out and NAME.log."""
        words = [*self.enter, *map(str, command)]
        variables = {**os.environ, **env}
        with (self.logs / f"{name}.out").open("a") as out, (self.logs / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=out, stderr=log, env=variables, process_group=0
            )
        self.processes.append(process)
        return process

    def kill_processes(self) -> None:
        for process in self.processes:
            if process.poll() is None:
                children = children_of(process)
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                for child in children:
                    with suppress(ProcessLookupError):
                        os.kill(child, signal.SIGKILL)


def children_of(process: Process) -> list[int]:
    listed = subprocess.run(["ps", "-o", "pid=", f"--ppid={process.pid}"], capture_output=True, check=False)
    return list(map(int, listed.stdout.split()))


class Switch(Namespace):
    def __init__(self, stack: ExitStack, logs: Path) -> None:
        super().__init__(stack, logs)
        self.run(*"ip link add name switch0 up type bridge".split())

    def add_port(self, number: int, pid: int) -> None:
        """Gives the network namespace of a process the interface eth0, whose other end is a port here."""
        self.run(*f"ip link add name port{number} up type veth peer name eth0 netns {pid}".split())
        enter = ["nsenter", "--net", f"--target={pid}"]
        run(*enter, *f"ip address add {address(number)}/24 dev eth0".split())
        run(*enter, *"ip link set eth0 up".split())
        self.connect(number)

    def connect(self, number: int) -> None:
        self.run(*f"ip link set port{number} master switch0".split())


class Host(Namespace):
    def __init__(self, switch: Switch, number: int) -> None:
        super().__init__(switch.stack, switch.logs)
        self.switch = switch
        self.number = number
        self.ip = address(number)
        switch.add_port(number, self.pid)

    def connect(self) -> None:
        self.switch.connect(self.number)

    def disconnect(self) -> None:
        """Drops all packets from and to this host. Neither side gets a sign of it."""
        self.switch.run(*f"ip link set port{self.number} nomaster".split())
