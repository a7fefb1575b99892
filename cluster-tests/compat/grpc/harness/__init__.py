"""Runs the official RocketMQ 5 clients through their drivers. scripts/grpc-compat is the entry point."""
