"""A Podman with storage and networks of its own, for a script that has called `shipped.isolate`."""

import os
from pathlib import Path

from lib.shipped import run, start

# A relative parent keeps containers within the limits of the caller's control group, with cgroups v1.
CGROUP_PARENT = "."
RUN = ("podman", "run", "--pull=never", f"--cgroup-parent={CGROUP_PARENT}")


def load_image(work: Path, archive: Path) -> str:
    """Configures Podman, loads an image and returns its name."""
    # crun does not support hosts that mix both versions of cgroups.
    (work / "containers.conf").write_text(f"""
[containers]
cgroups = "no-conmon"
log_driver = "k8s-file"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[network]
network_backend = "netavark"
network_config_dir = "{work}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
""")
    (work / "storage.conf").write_text(f"""
[storage]
driver = "overlay"
graphroot = "{work}/storage"
runroot = "/run/containers"
""")
    os.environ["CONTAINERS_CONF"] = str(work / "containers.conf")
    os.environ["CONTAINERS_STORAGE_CONF"] = str(work / "storage.conf")
    # Podman keeps state in /run, and would have the host's systemd start its helpers outside the namespaces.
    resolver = Path("/etc/resolv.conf").resolve()
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.write_text("nameserver 127.0.0.1\n")
    return run("podman", "load", "--input", archive).split()[-1]


def remove_containers(work: Path) -> None:
    """Saves the containers' logs and removes them, as their control groups would outlive the namespaces."""
    for name in run("podman", "ps", "--all", "--format={{.Names}}").split():
        save_log(work, name)
    run("podman", "rm", "--all", "--force", "--time=0")


def save_log(work: Path, container: str) -> None:
    start(work / f"{container}.log", "podman", "logs", container).wait()
