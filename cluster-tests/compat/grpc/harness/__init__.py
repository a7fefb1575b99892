"""Runs the official RocketMQ 5 clients through their drivers. scripts/compat/grpc is the entry point."""
