# shellcheck shell=bash
# Sets the variables for a build of all tests. Source it in the root of the repository.

# The build skips the work that only speeds up later builds or serves a debugger.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1
export RUSTC_WORKSPACE_WRAPPER=${RUSTC_WORKSPACE_WRAPPER:-$PWD/scripts/lib/test-rustc}
