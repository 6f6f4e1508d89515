#!/usr/bin/env bash
# Runs one fuzz target with AddressSanitizer: run.sh TARGET [SECONDS [LIBFUZZER_OPTION..]]
# With 0 seconds, the default, it runs until it finds a failure or is interrupted.
set -euo pipefail
cd "$(dirname "$0")/../../.."

target=${1:-}
seconds=${2:-0}
shift "$(($# < 2 ? $# : 2))"

case $target in
  json | websocket | record) bytes_max=8192 ;;
  # Several blocks, and more than the window.
  deflate) bytes_max=131072 ;;
  sha256)
    bytes_max=8192
    # With SHA instructions, our own implementation would not run.
    export ZEOLITE_CPU_FEATURES_OFF=sha,${ZEOLITE_CPU_FEATURES_OFF:-}
    ;;
  *)
    echo "usage: $0 json|websocket|deflate|sha256|record [SECONDS [LIBFUZZER_OPTION..]]" >&2
    exit 2
    ;;
esac

# The build and the corpora stay below target/, where no check of the source tree reads them.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target/fuzz}
corpus=$CARGO_TARGET_DIR/corpus/$target
mkdir -p "$corpus"
# Fuzz the versions of the dependencies that the relay is built with.
[ crates/proto/fuzz/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock crates/proto/fuzz

# RUSTC_BOOTSTRAP lets a stable compiler use the sanitizer.
ZEOLITE_FUZZ_SEEDS=$corpus RUSTC_BOOTSTRAP=1 exec cargo fuzz run --fuzz-dir crates/proto/fuzz \
  --sanitizer address "$target" "$corpus" -- -max_total_time="$seconds" -max_len="$bytes_max" \
  -timeout=30 -entropic_scale_per_exec_time=1 -print_final_stats=1 "$@"
