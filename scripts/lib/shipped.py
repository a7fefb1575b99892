"""Commands, waiting and isolation for the scripts that check the files of a release."""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "packaging/helm/raftmq"
WORK_VARIABLE = "SHIPPED_CHECK_WORK"


def expect(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"{Path(sys.argv[0]).name}: {problem}")


def need(*tools: str) -> None:
    for tool in tools:
        expect(shutil.which(tool), f"'{tool}' not found: --help lists what to install")


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=1200)


def succeeds(*command: str | Path) -> bool:
    return attempt(*command).returncode == 0


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the output of a command, which must succeed."""
    done = attempt(*command, stdin=stdin)
    expect(done.returncode == 0, f"{shlex.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def expect_refusal(reason: str, *command: str | Path) -> None:
    done = attempt(*command)
    problem = f"{shlex.join(map(str, command))} must fail with '{reason}', but said:\n{done.stderr}"
    expect(done.returncode != 0 and reason in done.stderr, problem)


def start(log: Path, *command: str | Path) -> subprocess.Popen[bytes]:
    with log.open("ab") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def wait_for(what: str, condition: Callable[[], object], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        expect(time.monotonic() < deadline, f"waited {seconds} s for {what}")
        time.sleep(0.5)


def release_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--dist", type=Path, default=REPOSITORY / "target/dist", help="default: target/dist")
    return parser


def release_file(dist: Path, pattern: str) -> Path:
    """Returns the one file that matches; ARCH stands for this machine's architecture."""
    pattern = pattern.replace("ARCH", run("dpkg", "--print-architecture").strip())
    files = list(dist.glob(pattern))
    expect(len(files) == 1, f"expected one file {dist / pattern}, found {len(files)}: run scripts/release")
    return files[0].resolve()


def isolate() -> Path:
    """Runs the script again in namespaces of its own, and there returns a directory for its files.

    Its processes and mounts end with it, and its network has no way out.
    """
    if work := os.environ.get(WORK_VARIABLE):
        run("ip", "link", "set", "lo", "up")
        return Path(work)
    expect(os.geteuid() == 0, "namespaces need root: run the script with sudo")
    need("unshare", "ip")
    work = tempfile.mkdtemp(prefix="raftmq-", dir="/var/tmp")
    # The shell is the first process, because that has to reap orphans.
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", '"$@"; exit', "sh"]
    # No login, cluster or proxy of the caller reaches the check.
    variables = {"PATH": os.environ["PATH"], "HOME": work, WORK_VARIABLE: work}
    status = subprocess.call([*unshare, sys.executable, "-u", *sys.argv], env=variables)
    expect(status == 0, f"logs are in {work}")
    shutil.rmtree(work)
    sys.exit()
