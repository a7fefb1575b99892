"""Runs loads until the JVMs of the application and of the servers no longer get faster."""

import time
from statistics import geometric_mean, mean

from bench.applications.java import Application
from bench.applications.meter import Meter
from bench.applications.servers import Servers
from bench.systems import Report

# A pass runs each load once. The last passes are compared with as many before them.
PASS_SECONDS = 3
COMPARED_PASSES = 3
# A steady rate has risen by at most this factor.
RISE_MAX = 1.05
# The machine's noise can hide a rise, so the compilers of all JVMs must also use less than this of a core.
COMPILER_CORES_MAX = 0.1


def is_steady(rates: list[float], compiler_cores: list[float]) -> bool:
    before, last = rates[-2 * COMPARED_PASSES : -COMPARED_PASSES], rates[-COMPARED_PASSES:]
    return (
        len(before) == COMPARED_PASSES
        and all(last)
        and mean(last) <= RISE_MAX * mean(before)
        and mean(compiler_cores[-COMPARED_PASSES:]) < COMPILER_CORES_MAX
    )


def warm_up(application: Application, servers: Servers, loads: list[str], limit: float) -> Report:
    began = time.monotonic()
    rates: list[float] = []
    cores: list[float] = []
    while not is_steady(rates, cores) and time.monotonic() - began < limit:
        meter = Meter([application.process.pid, *servers.pids])
        seconds = min(PASS_SECONDS, limit) / len(loads)
        of_loads = [application.ask(load, seconds)["acked_per_s"] for load in loads]
        rates.append(round(geometric_mean(of_loads)) if all(of_loads) else 0)
        cores.append(round(meter.read().compiler_cores, 2))
    return {"steady": is_steady(rates, cores), "seconds": round(time.monotonic() - began), "rates": rates,
            "compiler_cores": cores}
