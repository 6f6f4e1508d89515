#!/usr/bin/env bash
# `cargo test --workspace` with these arguments, and then the list of all skips.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh
list_skips_at_exit

# Tests that are not compiled cannot report themselves.
if [ "$(uname)" != Linux ]; then
  for file in $(git grep -l 'cfg(target_os = "linux")' -- '*/tests/*.rs' '*/tests.rs' || true); do
    skip "$file" 'its parts marked cfg(target_os = "linux") need Linux'
  done
fi

PATH=$tools/bin:$PATH cargo test --workspace "$@"
