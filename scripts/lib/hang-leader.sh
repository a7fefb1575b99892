#!/usr/bin/env bash
# Suspends the leader of the local group in the directory $1 for five seconds.
set -euo pipefail
pid=$("$(dirname "${BASH_SOURCE[0]}")/../cluster" status --dir "$1" | awk '$3 == "leader" { print $2 }')
kill -STOP "$pid"
trap 'kill -CONT "$pid"' EXIT
sleep 5
echo "the leader has hung for 5 s"
