"""Runs HAProxy on a host of lib.network, with the files that `raftmq init` has written."""

import re
from pathlib import Path

from lib.network import Host


def start_haproxy(host: Host, folder: Path) -> None:
    """Starts HAProxy, or reloads it if it runs. `folder` takes the place of /etc/haproxy."""
    text = (folder / "haproxy.cfg").read_text()
    # Only an installed package brings the user `haproxy`.
    text = re.sub(r"^ +(user|group) haproxy\n", "", text, flags=re.MULTILINE)
    file = folder / "installed.cfg"
    file.write_text(text.replace("/etc/haproxy", str(folder)).replace("/dev/log", "stdout"))
    host.run("nft", "-f", folder / "raftmq-reset.nft")
    earlier = [process.pid for process in host.processes if process.poll() is None]
    host.start("haproxy", "haproxy", "-db", "-f", file, "-sf", *earlier)
