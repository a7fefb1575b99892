"""The code of scripts/bench/run that several benchmarks can share."""
