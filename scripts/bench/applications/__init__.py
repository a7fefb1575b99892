"""The parts of the benchmark with official Java clients."""
