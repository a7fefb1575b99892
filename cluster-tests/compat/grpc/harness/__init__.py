"""Runs the official RocketMQ 5 clients through their drivers. scripts/compat/grpc is the entry point."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[4] / "scripts"))
