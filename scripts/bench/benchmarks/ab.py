"""Compares the speed of two builds of RaftMQ.

OLD and NEW are raftmq binaries, or git revisions, which are built. In each round, each build gets a new
group, a warm-up, and the loads whose names match --loads. Each build generates its own load, unless --load
names a build for both, as an old one may lack some loads. The defaults take about 20 minutes.

cpu_us is the CPU time of the nodes and the generator for a message (fanout: for a pull with messages), and
servers_us that of the nodes alone. NEW is slower, and the exit code 1, if the interval of a speed is entirely
below 0.95 or the median ratio of cpu_us is above 1.05.

On a machine whose speed varies from second to second, even equal builds miss the limit for cpu_us. With
--together, both builds run each load at the same time, so such variations hit both alike. The builds then
compete for the processors, so compare speeds and latencies without this option.
"""

import json
import shutil
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path
from statistics import median

from bench import loads
from bench.loads import Load
from bench.rounds import Results, in_turn, sign_test
from bench.systems import PORT_OFFSET, SECOND_OFFSET, WORK, RaftMq, new_folder, raftmq
from bench.usage import CpuMeter
from lib.broker_group import NODES
from lib.commands import REPOSITORY, Failure, build_raftmq, check_raftmq, find_raftmq, run, run_afterwards
from lib.reports import table

OPTIONS = {"OLD": {}, "NEW": {}, "--rounds": 9, "--seconds": 4.0, "--warm-up": 5.0, "--loads": ".",
           "--load": "", "--port-offset": 20700, "--together": False}
SPEED_MIN = 0.95
CPU_MAX = 1.05
OTHERS_PERCENT_MAX = 10
COSTS = ("cpu_us", "servers_us")
QUEUES = "--queues 8"  # A send cannot create a topic with more.
# The rate is low, so that each message completes its pulls separately.
FANOUT = "fanout --topic fanout --connections 1000 --groups 250 --holds 2000 --rate 60 --settle 1 --warmup 1"
GIT = ["git", "-C", REPOSITORY]


def resolve(build: str) -> Path:
    """Returns the path of a binary. That of a revision has the commit's name, and may not exist yet."""
    if Path(build).is_file():
        return check_raftmq(build)
    try:
        return WORK / run(*GIT, "rev-parse", "--verify", "--end-of-options", f"{build}^{{commit}}").strip()
    except Failure:
        raise Failure(f"'{build}' is neither a file nor a git revision") from None


def copy_build(binary: Path, copy: Path) -> Path:
    """Builds a missing revision. It returns a copy, as the original may be rebuilt during the rounds."""
    if not binary.exists():
        tree = copy.with_name("tree")
        run(*GIT, "worktree", "add", "--detach", tree, binary.name)
        with run_afterwards(*GIT, "worktree", "remove", "--force", tree):
            shutil.copy(build_raftmq(tree, WORK / "target"), copy)
        copy.rename(binary)
    shutil.copy(binary, copy)
    return copy


def has_cluster_command(binary: Path) -> bool:
    """Early releases lack it, so another build starts their nodes."""
    return subprocess.run([binary, "cluster", "--help"], capture_output=True).returncode == 0


def measure(system: RaftMq, server: Path, load: Load) -> dict[str, float]:
    def count() -> int:
        stats = (run(server, "admin", "--addr", system.group.admin_address(node), "stats") for node in NODES)
        return sum(json.loads(text)["totals"][load.counter] for text in stats)

    before = count()
    meter = CpuMeter(system)
    report = system.run(f"{load.arguments} {QUEUES}")
    meter.stop()
    if not (messages := count() - before):
        raise Failure(f"{load.name}: the nodes have counted no message: {report}")
    return load.pick(report) | meter.per_message(messages)


def measure_all(
    systems: dict[str, RaftMq], servers: dict[str, Path], load: Load
) -> dict[str, dict[str, float]]:
    """Runs a load on these systems at the same time. Each gets a process, which counts its own generator."""
    with ProcessPoolExecutor(len(systems), get_context("fork")) as pool:
        futures = {side: pool.submit(measure, systems[side], servers[side], load) for side in systems}
        results = {side: future.result() for side, future in futures.items()}
    if len(systems) > 1:
        for figures in results.values():
            del figures["others_percent"]
    return results


def turns(args: Namespace) -> Iterator[tuple[int, list[str]]]:
    """Yields the number of each round with the builds that run at the same time."""
    sides = in_turn(["old", "new"], args.rounds)
    for turn, side in enumerate(sides):
        yield (turn + 1, [side, next(sides)]) if args.together else (turn // 2 + 1, [side])


def judge(results: Results, selected: list[Load], rounds: int) -> bool:
    dropped, cover = sign_test(rounds)
    rows = []
    for load in selected:
        for figure in (*load.figures, *COSTS):
            one, other = ("old", "new") if figure in loads.LATENCIES else ("new", "old")
            ratios = results.ratios(one, other, load.name, figure)[dropped : rounds - dropped]
            is_slower = figure not in COSTS and ratios[-1] < SPEED_MIN
            is_slower |= figure == "cpu_us" and median(ratios) > CPU_MAX
            medians = [f"{results.median(side, load.name, figure):,.2f}" for side in ("old", "new")]
            ratio = f"{one}/{other} {median(ratios):.3f} ({ratios[0]:.3f}–{ratios[-1]:.3f})"
            rows.append([load.name, figure, *medians, ratio, "slower" * is_slower])
    print(table(["load", "figure", "old", "new", "median ratio (interval)", "verdict"], rows))
    print(f"{loads.LEGEND}; pop: the same; fanout: sends a second x pulls that each completes x body")
    print(f"A higher ratio is better, except for CPU time. An interval has the true median with {cover:.1%}.")
    if cover < 0.95:
        print("At least 6 rounds are needed to distinguish a slower build from chance.")
    others = [value for key, values in results.items() if "others_percent" in key for value in values]
    if others:
        print(f"Other processes used {median(others):.1f} % of the machine, and {max(others):.1f} % at most.")
        if median(others) > OTHERS_PERCENT_MAX:
            print("That is too much for a reliable comparison.")
    slower = [f"{row[0]} {row[1]}" for row in rows if row[-1]]
    print(f"slower: {'; '.join(slower)}" if slower else "not slower")
    return not slower


def main(args: Namespace) -> bool:
    fanout = Load("fanout 60 x 250 x 128 B", f"{FANOUT} --seconds {args.seconds}", ("p50_us",), "get_found")
    pop = Load("pop 16 x 32 x 128 B", "pop --topic drain --messages 300000", counter="get_messages")
    selected = loads.select(args.loads, args.seconds, fanout, pop)
    # All revisions are resolved before the first build, as one such as HEAD may change meanwhile.
    given = {"new": resolve(args.NEW), "old": resolve(args.OLD)}
    given |= {"load": resolve(args.load)} if args.load else {}
    results = Results()
    path = Path(tempfile.mkdtemp(prefix="ab-", dir=WORK), "rounds.tsv")
    print(f"old: {given['old']}\nnew: {given['new']}\nall figures: {path}\n", flush=True)
    with new_folder() as copies, path.open("w", buffering=1) as file:
        print("round\tbuild\tworkload\tfigure\tvalue", file=file)
        builds = {side: copy_build(binary, copies / f"raftmq-{side}") for side, binary in given.items()}
        starters = {side: build for side, build in builds.items() if has_cluster_command(build)}
        fallback = next(iter(starters.values()), None) or find_raftmq()
        offsets = [args.port_offset, args.port_offset + SECOND_OFFSET - PORT_OFFSET]
        for number, sides in turns(args):
            with ExitStack() as running:
                systems = {}
                for side, offset in zip(sides, offsets, strict=False):
                    data = running.enter_context(new_folder())
                    starter = starters.get(side, fallback)
                    systems[side] = running.enter_context(raftmq(starter, data, "", offset, builds[side]))
                    systems[side].generator = builds.get("load", builds[side])
                for system in systems.values():
                    system.run(f"{loads.WARM_UP} --seconds {args.warm_up} {QUEUES}")
                    if any(load.name.startswith(("drain", "pop")) for load in selected):
                        system.run(f"{loads.DRAIN} {QUEUES}")
                for load in selected:
                    for side, figures in measure_all(systems, builds, load).items():
                        results.add(side, load.name, figures)
                        for figure, value in figures.items():
                            print(number, side, load.name, figure, f"{value:.3f}", sep="\t", file=file)
    return judge(results, selected, args.rounds)
