"""The groups that are compared, each on three hosts. RaftMQ runs from the files of `raftmq init`."""

import json
import os
import re
import signal
import sys
import time
from abc import ABC, abstractmethod
from pathlib import Path

from lib.broker_group import read_login
from lib.commands import REPOSITORY, Failure, run
from lib.haproxy import start_haproxy
from lib.network import Host, Process, Switch, address, children_of, wait_for

SHARED = 100
CLIENTS = 200
VIP_PORT = 10909
# A send creates this topic, which no application reads.
VIP_TOPIC = "vip"
OPENED_PACKAGES = ["java.lang", "java.lang.reflect", "java.nio", "sun.nio.ch", "jdk.internal.ref"]
JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
JAVA += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES]


class Group(ABC):
    title: str
    faults: tuple[str, ...] = ("leader", "other")

    def __init__(self, switch: Switch, work: Path) -> None:
        self.switch = switch
        self.work = work
        self.hosts = [Host(switch, number) for number in (1, 2, 3)]
        self.client_host = Host(switch, CLIENTS)
        self.login: dict[str, str] = {}

    def addresses(self, port: int) -> str:
        """Returns the list that clients are given."""
        return ";".join(f"{host.ip}:{port}" for host in self.hosts)

    def holder(self) -> Host:
        """Returns the host that has the clients' connections."""
        return self.leader()

    @abstractmethod
    def leader(self) -> Host: ...

    @abstractmethod
    def create_topic(self, topic: str) -> None: ...


class RaftMQ(Group):
    title = "no shared address"
    init_flags: tuple[str, ...] = ()

    def __init__(self, switch: Switch, work: Path, binary: Path, secure: bool) -> None:
        super().__init__(switch, work)
        self.binary = binary
        self.out = work / "nodes"
        self.supervisors: dict[Host, Process] = {}
        flags = [*self.init_flags, *(["--secure"] if secure else [])]
        run(binary, "init", "--out", self.out, *flags, *(host.ip for host in self.hosts))
        if secure:
            self.login = read_login(self.out, "admin")
        for host in self.hosts:
            self.start_node(host)
        self.start_address()
        self.wait_until_ready()

    def folder(self, host: Host) -> Path:
        return self.out / f"node-{host.number}"

    def start_node(self, host: Host) -> None:
        flags = ["--config", self.folder(host) / "raftmq.toml", "--dir", self.work / f"data-{host.number}"]
        self.supervisors[host] = host.start(f"node-{host.number}", self.binary, "supervise", "--", *flags)

    def start_address(self) -> None:
        """Starts the programs that provide the shared address, or has them read their files again."""

    def command(self, *words: object, at: Host | None = None) -> str:
        node = at or self.hosts[0]
        return self.client_host.run(self.binary, *words, "--addr", f"{node.ip}:8081", env=self.login)

    def wait_until_ready(self) -> None:
        wait_for("all nodes", lambda: [self.command("admin", "ready", at=host) for host in self.hosts])

    def leader(self) -> Host:
        self.wait_until_ready()
        number = json.loads(self.command("admin", "cluster"))["leader_id"]
        return next(host for host in self.hosts if host.number == number)

    def lead_on(self, host: Host) -> None:
        wait_for("a transfer", lambda: self.command("member", "transfer", host.number, "--yes"))

    def create_topic(self, topic: str) -> None:
        wait_for(f"the topic {topic}", lambda: self.command("topic", "create", topic))

    def restart(self, host: Host) -> None:
        """Restarts a broker while its supervisor keeps the ports open, as `systemctl restart` does."""
        supervisor = self.supervisors[host]
        [broker] = children_of(supervisor)
        os.kill(broker, signal.SIGTERM)
        wait_for("the broker to stop", lambda: broker not in children_of(supervisor))
        self.wait_until_ready()

    def replace(self, lost: Host) -> Host:
        """Follows docs/operate/membership.md, and returns the new host."""
        new = Host(self.switch, self.hosts[-1].number + 1)
        self.hosts = [*(host for host in self.hosts if host is not lost), new]
        run(self.binary, "init", "--out", self.out, "--add", new.ip, "--replace", lost.ip)
        self.start_node(new)
        self.wait_until_ready()
        self.command("member", "replace", lost.number, new.number, "--yes")
        self.start_address()
        return new


class SharedAddress(RaftMQ):
    faults = ("leader", "holder", "remote-leader", "other", "restart")

    def addresses(self, port: int) -> str:
        return f"{address(SHARED)}:{port}"

    def check_vip_port(self) -> None:
        """Requires that the shared address takes a message on the port that Java clients up to 4.4 use."""
        # The sender has neither TLS nor a login.
        if self.login:
            return
        program = Path(__file__).with_name("send_once.py")
        command = [sys.executable, "-B", program, self.addresses(VIP_PORT), VIP_TOPIC]
        variables = {"PYTHONPATH": str(REPOSITORY / "scripts")}
        wait_for("a send to the VIP port", lambda: self.client_host.run(*command, env=variables))


class Floating(SharedAddress):
    title = "keepalived"
    init_flags = ("--floating", address(SHARED), "--interface", "eth0")

    def __init__(self, switch: Switch, work: Path, binary: Path, secure: bool) -> None:
        self.daemons: dict[Host, Process] = {}
        super().__init__(switch, work, binary, secure)
        wait_for("the floating address", self.holder)

    def start_address(self) -> None:
        for host in self.hosts:
            folder = self.folder(host)
            # The hosts share one file system, which has neither /etc/raftmq nor its user.
            text = (folder / "keepalived.conf").read_text()
            file = folder / "installed.conf"
            file.write_text(text.replace("/etc/raftmq", str(folder)).replace("user raftmq", "user root"))
            if host in self.daemons:
                self.daemons[host].send_signal(signal.SIGHUP)
                continue
            flags = ["--dont-fork", "--log-console", "--no-syslog", "--vrrp", f"--use-file={file}"]
            flags += [f"--pid={folder}/main.pid", f"--vrrp_pid={folder}/vrrp.pid"]
            self.daemons[host] = host.start(f"keepalived-{host.number}", "keepalived", *flags)

    def holder(self) -> Host:
        holders = [host for host in self.hosts if host.run("ip", "address", "show", "to", address(SHARED))]
        if len(holders) != 1:
            raise Failure(f"{len(holders)} hosts have the floating address")
        return holders[0]


class Balanced(SharedAddress):
    title = "HAProxy"
    init_flags = ("--balancer", address(SHARED))

    def __init__(self, switch: Switch, work: Path, binary: Path, secure: bool) -> None:
        self.balancer = Host(switch, SHARED)
        super().__init__(switch, work, binary, secure)
        time.sleep(2)

    def start_address(self) -> None:
        start_haproxy(self.balancer, self.out / "balancer")

    def holder(self) -> Host:
        connections = self.balancer.run("ss", "-Htn", "state", "established")
        return max(self.hosts, key=lambda host: connections.count(f"{host.ip}:10911"))


class DLedger(Group):
    title = "DLedger 4.9.7"

    def __init__(self, switch: Switch, work: Path) -> None:
        super().__init__(switch, work)
        run(REPOSITORY / "scripts/compat/java-cluster", "download", "--version", "4.9.7")
        (work / "conf").mkdir()
        for name in ("namesrv", "broker", "tools"):
            (work / f"conf/logback_{name}.xml").write_text("<configuration/>")
        for host in self.hosts:
            home = work / f"data-{host.number}"
            file = work / f"broker-{host.number}.conf"
            file.write_text("".join(f"{key}={value}\n" for key, value in self.settings(host).items()))
            host.start(f"namesrv-{host.number}", *self.java(home, "namesrv.NamesrvStartup"))
            host.start(f"broker-{host.number}", *self.java(home, "broker.BrokerStartup"), "-c", file)
        time.sleep(20)
        wait_for("DLedger's leader", self.leader)

    def settings(self, host: Host) -> dict[str, str]:
        return {
            "brokerName": "broker-a",
            "brokerIP1": host.ip,
            "namesrvAddr": self.addresses(9876),
            "enableDLegerCommitLog": "true",
            "dLegerGroup": "broker-a",
            "dLegerPeers": ";".join(f"n{peer.number}-{peer.ip}:40911" for peer in self.hosts),
            "dLegerSelfId": f"n{host.number}",
            # With the defaults, a broker refuses sends when the other hosts keep the machine busy.
            "osPageCacheBusyTimeOutMills": "5000",
            "waitTimeMillsInSendQueue": "5000",
        }

    def java(self, home: Path, main: str) -> list[str]:
        homes = [f"-Duser.home={home}", f"-Drocketmq.home.dir={self.work}"]
        libraries = f"{REPOSITORY}/target/rocketmq-4.9.7/lib/*"
        return [*JAVA, *homes, "-cp", libraries, f"org.apache.rocketmq.{main}"]

    def mqadmin(self, *words: str) -> str:
        java = self.java(self.work, "tools.command.MQAdminStartup")
        return self.client_host.run(*java, *words, "-n", self.addresses(9876))

    def leader(self) -> Host:
        listed = re.search(r"broker-a +0 +(\S+):10911", self.mqadmin("clusterList"))
        if not listed:
            raise Failure("DLedger has no leader")
        return next(host for host in self.hosts if host.ip == listed[1])

    def create_topic(self, topic: str) -> None:
        words = ["updateTopic", "-c", "DefaultCluster", "-t", topic]
        wait_for(f"the topic {topic}", lambda: "success" in self.mqadmin(*words))
