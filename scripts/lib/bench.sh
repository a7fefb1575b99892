# shellcheck shell=bash disable=SC2034,SC2154 # variables come from, and are for, those that source this
# Shared functions of the benchmark scripts: the workloads, starting and stopping the systems under test, running a load, and its
# figures. Sourced, not run; expects `set -euo pipefail`, scripts/lib/common.sh, and
#   $seconds, $warm_up      length of each measured load, and of the warm-up
#   $loads                  pattern for the names of workloads
#   $work, $results         folder with the logs, as $work/NAME/*.log, and folder for the results
#   NAME_up, NAME_down      functions that start and stop a side, that is, a system under test
#   ${namesrv_of[NAME]}     its name server
#   ${bench_of[NAME]}       the raftmq binary that generates its load

declare -A namesrv_of bench_of
workloads=()
backlog=400000       # number of messages in the backlog that a drain load reads repeatedly
repeats=1000         # number of messages whose delivery is measured
load_seconds_max=300 # extra time for a load, such as for filling the backlog

# set_workloads MORE...: sets the workloads. Each consists of its name, the compared figures, and the arguments of `raftmq bench`.
# Each kind of workload has its own topic.
set_workloads() {
  local timed="--seconds $seconds --warmup"
  warm_up_load="--topic send --connections 4 --in-flight 256 --body-size 128 --warmup 1 --seconds $warm_up"
  fill_load="drain --topic drain --fill $backlog --connections 8 --batch 32 --body-size 128"
  workloads=(
    "send 1 x 64 x 128 B|acked_per_s|--topic send --connections 1 --in-flight 64 --body-size 128 $timed 1"
    "send 4 x 64 x 128 B|acked_per_s|--topic send --connections 4 --in-flight 64 --body-size 128 $timed 1"
    "send 4 x 256 x 128 B|acked_per_s|--topic send --connections 4 --in-flight 256 --body-size 128 $timed 1"
    "send 4 x 256 x 1024 B|acked_per_s|--topic send --connections 4 --in-flight 256 --body-size 1024 $timed 1"
    "send 4 x 64 x 4096 B|acked_per_s|--topic send --connections 4 --in-flight 64 --body-size 4096 $timed 1"
    "send 1 x 1 x 128 B|p50_us p99_us|--topic send --connections 1 --in-flight 1 --body-size 128 $timed 1"
    "drain 8 x 32 x 128 B|messages_per_s|$fill_load $timed 2"
    "delivery, 128 B|p50_us p99_us|latency --topic latency --repeats $repeats --body-size 128"
    "transactions 4 x 64 x 128 B|acked_per_s|transactions --topic transactions --connections 4 --in-flight 64 --body-size 128 $timed 1"
    "$@"
  )
  readarray -t workloads < <(printf '%s\n' "${workloads[@]}" | grep -E "^[^|]*($loads)")
  ((${#workloads[@]})) || die "no load is called '$loads'"
}

# --- the sides ---

started=""
load_pid=""

start_side() {
  started=$1
  "$1_down" >"$results/down.log" 2>&1 || true
  "$1_up" >"$results/$1-up.log" 2>&1 || {
    cat "$results/$1-up.log" >&2
    die "$1 did not start"
  }
}

stop_side() {
  "$1_down" >"$results/down.log" 2>&1 || die "$1 did not stop: $(cat "$results/down.log")"
  started=""
}

# undo_sides: stops the load and the running side, if any
undo_sides() {
  [[ -n $started ]] || return 0
  [[ -z $load_pid ]] || kill "$load_pid" 2>/dev/null || true
  # The logs are copied, as stopping the failed side deletes them.
  mkdir -p "$results/logs"
  cp "$work/$started"/*.log "$results/logs/" 2>/dev/null || true
  "${started}_down" >/dev/null 2>&1 || true
  echo "logs are in $results/logs" >&2
}

# --- load ---

# run_load SIDE OUT ARGUMENTS...: runs a load in the background, so that the shell handles signals at once
run_load() {
  local side=$1 out=$2 mode=()
  shift 2
  [[ $1 == --* ]] || { mode=("$1"); shift; }
  timeout --kill-after=5 $((seconds + warm_up + load_seconds_max)) "${bench_of[$side]}" bench "${mode[@]}" \
    --namesrv "${namesrv_of[$side]}" "$@" --json >"$out" 2>"$out.err" &
  load_pid=$!
  wait "$load_pid" || {
    tail -n 20 "$out.err" >&2
    die "raftmq bench failed against ${namesrv_of[$side]}"
  }
  load_pid=""
}

# --- figures ---

# figure FILE NAME: prints the first figure with this name; OF.NAME selects the figure NAME of the object OF
figure() {
  local of=""
  [[ $2 != *.* ]] || of='"'${2%%.*}'":{[^}]*'
  { grep -o "$of"'"'"${2##*.}"'":[0-9.]*' "$1" || true; } | head -n 1 | sed 's/.*://'
}

# print_figures ROUND SIDE WORKLOAD FIGURES OUT: prints a line for each figure of a load's result
print_figures() {
  local metric
  for metric in $4; do
    [[ -n $(figure "$5" "$metric") ]] || die "no $metric in $5: $(head -c 300 "$5")"
    printf 'round %d  %-8s %-24s %-15s %12s   p50 %s µs  p99 %s µs  max %s µs  errors %s\n' "$1" "$2" "$3" \
      "$metric" "$(figure "$5" "$metric")" "$(figure "$5" p50_us)" "$(figure "$5" p99_us)" "$(figure "$5" max_us)" \
      "$(figure "$5" errors)"
  done
}
