"""Runs the pods of a control plane under Podman, in place of the kubelet, which would reconfigure its host.

A shared hosts file stands in for the DNS and for services. Each new pod has another address.
"""

import base64
import os
import re
import subprocess
import time
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from lib import podman
from lib.control_plane import ControlPlane
from lib.shipped import expect, run, start, succeeds

SUBNET = IPv4Network("10.244.0.0/24")


@dataclass
class Container:
    address: str
    started: float
    is_alive: bool = False
    is_ready: bool = False
    failed_probes: int = 0
    next_probe: float = 0
    stop: subprocess.Popen[bytes] | None = None


def environment(pod: Any) -> dict[str, str]:
    fields = {f"metadata.labels['{key}']": value for key, value in pod["metadata"]["labels"].items()}
    fields["metadata.namespace"] = pod["metadata"]["namespace"]
    variables: dict[str, str] = {}
    for entry in pod["spec"]["containers"][0].get("env", []):
        value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], value)
    return variables


class PodRunner:
    def __init__(self, work: Path, api: ControlPlane) -> None:
        self.work = work
        self.api = api
        self.containers: dict[str, Container] = {}
        # The pods of Jobs, which have no probes and end by themselves.
        self.jobs: set[str] = set()
        # Each pod that was told to stop, with the age in seconds of the youngest other one.
        self.stops: list[tuple[str, float]] = []
        self.addresses = iter(list(SUBNET.hosts())[1:])
        self.hosts = work / "hosts"
        self.hosts.touch()
        self.hosts.chmod(0o644)
        run("podman", "network", "create", "--disable-dns", f"--subnet={SUBNET}", "pods")

    def sync(self) -> list[Any]:
        """Starts, probes and stops containers as the pods say, and returns the pods."""
        pods: list[Any] = self.api.call("GET", "pods")["items"]
        for pod in pods:
            name = pod["metadata"]["name"]
            if pod["spec"]["restartPolicy"] != "Always":
                self.sync_job(name, pod)
            elif name not in self.containers:
                self.containers[name] = Container(self.start_pod(name, pod), time.monotonic())
            elif "deletionTimestamp" in pod["metadata"]:
                self.stop_pod(name, pod)
            else:
                self.probe_pod(name, pod)
        self.write_hosts(pods)
        return pods

    def sync_job(self, name: str, pod: Any) -> None:
        if pod["status"]["phase"] in ("Succeeded", "Failed"):
            return
        if name not in self.jobs:
            self.start_pod(name, pod)
            self.jobs.add(name)
            return
        is_deleted = "deletionTimestamp" in pod["metadata"]
        state = run("podman", "inspect", "--format={{.State.Running}} {{.State.ExitCode}}", name).split()
        has_succeeded = state == ["false", "0"]
        if state[0] == "true" and not is_deleted:
            return
        if pod["spec"]["restartPolicy"] == "OnFailure" and not (has_succeeded or is_deleted):
            run("podman", "start", name)
            return
        podman.save_log(self.work, name)
        run("podman", "rm", "--force", "--time=0", name)
        self.jobs.remove(name)
        status = {"phase": "Succeeded" if has_succeeded else "Failed"}
        self.api.call("PATCH", f"pods/{name}/status", {"status": status})
        if is_deleted:
            self.api.call("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0})

    def write_hosts(self, pods: list[Any]) -> None:
        lines = ["127.0.0.1 localhost"]
        for service in self.api.call("GET", "services")["items"]:
            name = service["metadata"]["name"]
            selector = service["spec"].get("selector")
            for pod in pods:
                container = self.containers.get(pod["metadata"]["name"])
                if not (container and selector and selector.items() <= pod["metadata"]["labels"].items()):
                    continue
                if container.is_ready or service["spec"].get("publishNotReadyAddresses"):
                    host = f"{pod['spec']['hostname']}.{name}" if pod["spec"]["subdomain"] == name else name
                    lines.append(f"{container.address} {host} {host}.default.svc")
        # The file keeps its length, so that no reader finds it empty.
        with self.hosts.open("r+") as file:
            file.write("\n".join(lines).ljust(4095, "\n"))

    def write_volume(self, volume: Any, group: int) -> Path:
        files: dict[str, bytes] = {}
        if source := volume.get("secret"):
            name = source["secretName"]
            data = self.api.call("GET", f"secrets/{name}")["data"]
            files = {key: base64.b64decode(value) for key, value in data.items()}
        elif source := volume.get("configMap"):
            name = source["name"]
            data = self.api.call("GET", f"configmaps/{name}")["data"]
            files = {key: value.encode() for key, value in data.items()}
        else:
            name = volume["persistentVolumeClaim"]["claimName"]
        folder = self.work / "volumes" / str(name)
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2775)
        for key, content in files.items():
            new = folder / ".new"
            new.write_bytes(content)
            new.chmod(source["defaultMode"])
            new.rename(folder / key)
        return folder

    def start_pod(self, name: str, pod: Any) -> str:
        """Starts the pod's container, and returns its address."""
        self.api.call("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": name}})
        spec = pod["spec"]["containers"][0]
        user = pod["spec"]["securityContext"]
        address = str(next(self.addresses))
        flags = ["--network=pods", f"--ip={address}", "--no-hosts", f"--volume={self.hosts}:/etc/hosts:ro"]
        flags += ["--dns=none", "--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL"]
        flags += [f"--user={user['runAsUser']}:{user['runAsGroup']}"]
        flags += [f"--env={key}={value}" for key, value in environment(pod).items()]
        volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
        for mount in spec.get("volumeMounts", []):
            folder = self.write_volume(volumes[mount["name"]], user["fsGroup"])
            flags.append(f"--volume={folder}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        run(*podman.RUN, "--detach", f"--name={name}", *flags, spec["image"], *spec["args"])
        return address

    def stop_pod(self, name: str, pod: Any) -> None:
        container = self.containers[name]
        if container.stop is None:
            others = [other.started for other in self.containers.values() if other is not container]
            self.stops.append((name, time.monotonic() - max(others, default=0)))
            container.is_ready = False
            grace = pod["spec"]["terminationGracePeriodSeconds"]
            container.stop = start(self.work / "stops.log", "podman", "stop", f"--time={grace}", name)
        elif container.stop.poll() is not None:
            status = run("podman", "wait", name).strip()
            expect(status == "0", f"{name} ended with status {status}")
            podman.save_log(self.work, name)
            run("podman", "rm", name)
            del self.containers[name]
            self.api.call("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0})

    def passes(self, name: str, spec: Any, probe: str) -> bool:
        if "exec" in spec[probe]:
            return succeeds("podman", "exec", name, *spec[probe]["exec"]["command"])
        get = spec[probe]["httpGet"]
        port = next(port["containerPort"] for port in spec["ports"] if port["name"] == get["port"])
        url = f"{get['scheme']}://{self.containers[name].address}:{port}{get['path']}"
        # Like the kubelet, curl then offers HTTP/2 with TLS and verifies no certificate.
        return succeeds("curl", "--fail", "--insecure", "--max-time", str(spec[probe]["timeoutSeconds"]), url)

    def probe_pod(self, name: str, pod: Any) -> None:
        container = self.containers[name]
        spec = pod["spec"]["containers"][0]
        probe = spec["readinessProbe"]
        now = time.monotonic()
        if now < max(container.next_probe, container.started + probe.get("initialDelaySeconds", 0)):
            return
        container.next_probe = now + probe["periodSeconds"]
        if not container.is_alive:
            container.is_alive = all(
                self.passes(name, spec, f"{kind}Probe") for kind in ("startup", "liveness")
            )
        has_passed = container.is_alive and self.passes(name, spec, "readinessProbe")
        container.failed_probes = 0 if has_passed else container.failed_probes + 1
        is_ready = has_passed or container.is_ready and container.failed_probes < probe["failureThreshold"]
        if is_ready != container.is_ready:
            container.is_ready = is_ready
            since = time.strftime("%FT%TZ", time.gmtime())
            condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}
            status = {"phase": "Running", "conditions": [condition]}
            self.api.call("PATCH", f"pods/{name}/status", {"status": status})
