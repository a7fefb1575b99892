"""Runs MinIO on loopback, and a proxy that makes it as slow to answer as a distant store."""

import os
import secrets
import shutil
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from fcntl import F_SETPIPE_SZ, fcntl
from http.client import HTTPConnection
from pathlib import Path

from lib.commands import REPOSITORY, Failure, note, run, start, wait_until

HOST = "127.0.0.1"
BUCKET = "archive"
USER = "raftmq"
CHUNK_BYTES = 1 << 20


def find_minio() -> Path:
    prefix = REPOSITORY / "target/minio-server"
    program = Path(shutil.which("minio") or prefix / "bin/minio")
    if not program.exists():
        if not shutil.which("micromamba"):
            raise Failure("'minio' not found: install MinIO, or micromamba so that this script can")
        note("installing MinIO")
        run("micromamba", "create", "-q", "-y", "-p", prefix, "-c", "conda-forge", "minio-server")
    return program


class S3Server(ExitStack):
    """A server with one bucket. Programs that this script starts afterwards use it, and no other store."""

    def __init__(self, folder: Path, port: int) -> None:
        super().__init__()
        self.folder = folder
        self.port = port
        self.secret = secrets.token_hex()
        (folder / "data" / BUCKET).mkdir(parents=True)
        for name in [name for name in os.environ if name.startswith(("AWS_", "MINIO_"))]:
            del os.environ[name]
        self.export_variables(port)

    def export_variables(self, port: int) -> None:
        os.environ.update(
            AWS_ENDPOINT=f"http://{HOST}:{port}", AWS_ALLOW_HTTP="true", AWS_REGION="us-east-1",
            AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=self.secret,
        )

    def start(self) -> None:
        variables = {f"MINIO_{name}": "off" for name in ("UPDATE", "CALLHOME_ENABLE", "BROWSER")}
        variables.update(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=self.secret)
        flags = ["--quiet", "--address", f"{HOST}:{self.port}", "--certs-dir", self.folder / "certs"]
        server = self.enter_context(
            start(find_minio(), "server", *flags, self.folder / "data", env=variables)
        )

        def is_ready() -> bool:
            if not server.is_running():
                raise Failure(f"MinIO has ended: {server.output()}")
            with suppress(OSError), closing(HTTPConnection(HOST, self.port, timeout=5)) as connection:
                connection.request("GET", "/minio/health/cluster")
                return connection.getresponse().status == 200
            return False

        wait_until(is_ready, "MinIO is ready")

    def kill(self) -> None:
        self.close()

    @contextmanager
    def delayed(self, seconds: float) -> Iterator[None]:
        """Delays the requests of programs that start in the block. A long upload would wait many times."""
        port = self.port

        class Relay(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                with suppress(OSError), socket.create_connection((HOST, port)) as store:
                    answers = threading.Thread(target=forward, args=(store, self.request, 0))
                    answers.start()
                    forward(self.request, store, seconds)
                    answers.join()

        with Proxy((HOST, 0), Relay) as proxy:
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            self.export_variables(proxy.server_address[1])
            try:
                yield
            finally:
                self.export_variables(port)
                proxy.shutdown()


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256


def forward(source: socket.socket, sink: socket.socket, delay: float) -> None:
    """Moves bytes within the kernel, so that the proxy takes little CPU time from the nodes."""
    outlet, inlet = os.pipe()
    with suppress(PermissionError):
        fcntl(inlet, F_SETPIPE_SZ, CHUNK_BYTES)
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while count := os.splice(source.fileno(), inlet, CHUNK_BYTES):
            if delay:
                time.sleep(delay)
            while count:
                count -= os.splice(outlet, sink.fileno(), count)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
    os.close(outlet)
    os.close(inlet)
