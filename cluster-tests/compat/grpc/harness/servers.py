"""Starts and stops the two systems: a RaftMQ group, and RocketMQ with its proxy."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from lib.broker_group import NODES, BrokerGroup

from .drivers import BUILD, JAVA
from .remoting import Remoting

# Both systems ask about a half message after 6 s, and repeat that at this interval in place of their default, 30 s or more.
CHECK_INTERVAL_MS = 3000
START_SECONDS = 120
SMALL_JAVA = (*JAVA, "-Xmx1g")


class Group(BrokerGroup):
    """The nodes of the binary RAFTMQ_BIN. The methods of BrokerGroup block, so they need a thread while clients run."""

    def __init__(self, folder: Path, port_offset: int) -> None:
        super().__init__(Path(os.environ["RAFTMQ_BIN"]).absolute(), folder, port_offset)
        self.addresses = [self.admin_address(node) for node in NODES]
        self.remoting = Remoting(self.client_port(1))

    def access(self, language: str) -> dict[str, str]:
        # docs/develop/grpc.md explains why the other clients cannot use a list.
        takes_list = language in ("java", "go-plain") or language == "python" and not self.authority.exists()
        return {"endpoints": ";".join(self.addresses) if takes_list else self.addresses[0]}

    async def process_ids(self) -> dict[int, int]:
        """Returns the process id of each node's broker, that of the leader first."""
        members = await asyncio.to_thread(self.members)
        return {member.node: member.pid for role in ("leader", "follower") for member in members if member.role == role}


@asynccontextmanager
async def run_group(logs: Path, port_offset: int, *options: str) -> AsyncIterator[Group]:
    group = Group(logs / "raftmq", port_offset)
    try:
        with group.running(*options, "--", "--transaction-check-interval-ms", CHECK_INTERVAL_MS):
            yield group
    finally:
        for node in NODES:
            shutil.rmtree(group.folder / f"n{node}", ignore_errors=True)


class RocketMq:
    """A name server, one broker without replicas, and a proxy: in the broker's process in local mode, or beside it in cluster mode."""

    def __init__(self, directory: Path, port_offset: int, mode: str, java: Sequence[str]) -> None:
        self.directory = directory
        self.mode = mode
        self.java = java
        self.name_server_port = 9876 + port_offset
        self.grpc_port = 8081 + port_offset
        self.remoting = Remoting(10911 + port_offset)
        self.processes: dict[str, asyncio.subprocess.Process] = {}

    def access(self, language: str) -> dict[str, str]:
        return {"endpoints": f"127.0.0.1:{self.grpc_port}"}

    def write_settings(self, further: Mapping[str, str]) -> None:
        name_server = f"127.0.0.1:{self.name_server_port}"
        broker = {
            "brokerClusterName": "DefaultCluster", "brokerName": "broker-a", "brokerIP1": "127.0.0.1", "bindAddress": "127.0.0.1",
            "namesrvAddr": name_server, "listenPort": self.remoting.port, "storePathRootDir": self.directory / "store",
            "enablePropertyFilter": "true", "recallMessageEnable": "true", "transactionCheckInterval": CHECK_INTERVAL_MS,
            # With the defaults, the broker refuses sends as soon as the clients keep the machine's processors busy.
            "osPageCacheBusyTimeOutMills": 5000, "waitTimeMillsInSendQueue": 5000,
            # The default lets only 1,024 receives wait.
            "popPollingSize": 20_000,
            **further,
        }
        proxy = {
            "rocketMQClusterName": "DefaultCluster", "namesrvAddr": name_server, "proxyMode": self.mode,
            "grpcServerPort": self.grpc_port, "remotingListenPort": self.grpc_port - 1,
            "brokerConfigPath": str(self.directory / "broker.conf"),
        }
        (self.directory / "conf").mkdir(parents=True)
        (self.directory / "namesrv.conf").write_text(f"listenPort={self.name_server_port}\nbindAddress=127.0.0.1\n")
        (self.directory / "broker.conf").write_text("".join(f"{name}={value}\n" for name, value in broker.items()))
        (self.directory / "proxy.conf").write_text(json.dumps(proxy))

    async def launch(self, name: str, option: str, port: int) -> None:
        """Starts a server, and waits until its port is open."""
        main_class = f"org.apache.rocketmq.{name}.{name.capitalize()}Startup"
        with (self.directory / f"{name}.log").open("ab") as log:
            # `setpriv` ends the server if this process dies.
            process = self.processes[name] = await asyncio.create_subprocess_exec(
                "setpriv", "--pdeathsig", "KILL", *self.java, *os.environ["JAVA_OPENS"].split(), "-XX:MaxDirectMemorySize=2g",
                f"-Duser.home={self.directory}", "-cp", f"{BUILD}/proxy/lib/*", main_class, option, f"{self.directory}/{name}.conf",
                stdout=log, stderr=log, env=os.environ | {"ROCKETMQ_HOME": str(self.directory)},
            )
        deadline = time.monotonic() + START_SECONDS
        while not await is_open(port):
            if process.returncode is not None or time.monotonic() > deadline:
                raise RuntimeError(f"RocketMQ's {name} has not started, see {self.directory}/{name}.log")
            await asyncio.sleep(0.2)

    async def await_registration(self) -> None:
        """Waits until the name server knows the topic that the broker names after itself."""
        deadline = time.monotonic() + START_SECONDS
        while not await Remoting(self.name_server_port).has_route("broker-a"):
            if time.monotonic() > deadline:
                raise RuntimeError(f"RocketMQ's broker has not registered, see {self.directory}")
            await asyncio.sleep(0.2)

    async def start_proxy(self) -> None:
        await self.launch("proxy", "-pc", self.grpc_port)

    async def stop(self, name: str, how: signal.Signals) -> None:
        process = self.processes[name]
        if process.returncode is None:
            process.send_signal(how)
        await process.wait()


async def is_open(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True


@asynccontextmanager
async def run_rocketmq(
    logs: Path, port_offset: int, mode: str, java: Sequence[str] = SMALL_JAVA,
    settings: Mapping[str, str] = {},
) -> AsyncIterator[RocketMq]:
    system = RocketMq(logs / "rocketmq", port_offset, mode, java)
    system.write_settings(settings)
    try:
        await system.launch("namesrv", "-c", system.name_server_port)
        if mode == "cluster":
            await system.launch("broker", "-c", system.remoting.port)
            await system.await_registration()
        await system.start_proxy()
        await system.await_registration()
        yield system
    finally:
        for name in system.processes:
            await system.stop(name, signal.SIGKILL)
        shutil.rmtree(system.directory / "store", ignore_errors=True)
