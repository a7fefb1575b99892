# shellcheck shell=bash disable=SC2154 # $root comes from those that source this
# Shared functions of most scripts. Sourced, not run; expects `set -euo pipefail`, and the path of the repository in $root.

die() {
  echo "${0##*scripts/}: $*" >&2
  exit 1
}

# quiet LOG COMMAND...: prints nothing unless the command fails, and then the end of its output
quiet() {
  local log=$1
  shift
  "$@" >"$log" 2>&1 || {
    tail -n 30 "$log" >&2
    die "'$1' failed, its output is in $log"
  }
}

# need_raftmq LOG: sets bin to the binary that RAFTMQ_BIN names, or to one that it builds
need_raftmq() {
  local target=${CARGO_TARGET_DIR:-target}
  bin=${RAFTMQ_BIN:-}
  if [[ -z $bin ]]; then
    command -v cargo >/dev/null || die "'cargo' not found: install Rust, or name a built binary with RAFTMQ_BIN"
    [[ $target == /* ]] || target=$root/$target
    echo "building raftmq"
    quiet "$1" cargo build --release --bin raftmq --manifest-path "$root/Cargo.toml"
    bin=$target/release/raftmq
  fi
  [[ -f $bin && -x $bin ]] || die "$bin is not an executable file"
}

# put_table FILE TABLE [MARKER]: replaces the text between the markers in FILE by the content of TABLE. MARKER is a regular
# expression, and matches "table" and "tables" by default.
put_table() {
  local text marker=${3:-tables?}
  grep -qE "^<!-- $marker -->$" "$1" || die "$1 has no line <!-- ${3:-table} -->, where the content of $2 belongs"
  text=$(awk -v table="$2" -v marker="$marker" '
    !skip { print }
    $0 ~ "^<!-- " marker " -->$" { while ((getline line < table) > 0) print line; skip = 1 }
    $0 ~ "^<!-- end of " marker " -->$" { print; skip = 0 }' "$1")
  printf '%s\n' "$text" >"$1"
}

# put_folded_table FILE TABLE MARKER: like put_table, with counts in place of the rows that have no finding
put_folded_table() {
  awk -v explanations="$root/scripts/lib/failure-notes.tsv" -f "$root/scripts/lib/fold-table.awk" "$2" >"$2.folded"
  put_table "$1" "$2.folded" "$3"
}

# make_venv DIR: keeps the Python environment in DIR if it has the version of python3, and otherwise creates it anew
make_venv() {
  [[ -x $1/bin/pip && $("$1/bin/python" --version 2>&1) == "$(python3 --version)" ]] || python3 -m venv --clear "$1"
}

need_python() {
  command -v python3 >/dev/null || die "'python3' not found: --follower needs it"
}

# follower_addr DIR PORT_OFFSET: prints the client address of a follower in a group of scripts/cluster
follower_addr() {
  local status number
  status=$("$root/scripts/cluster" status --dir "$1" --port-offset "$2")
  number=$(awk '$3 == "follower" { print $1; exit }' <<<"$status")
  [[ -n $number ]] || die "the group has no follower: $status"
  echo "127.0.0.1:$((10911 + 100 * (number - 1) + $2))"
}

# The sources of the tests with official clients.
# shellcheck disable=SC2034
compat=$root/cluster-tests/compat
