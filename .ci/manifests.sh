#!/usr/bin/env bash
# Checks what the manifests promise, without compiling.
set -euo pipefail
cd "$(dirname "$0")/.."

# The README's first command. To run it would build everything again, as a single crate is built with fewer features.
metadata=$(cargo metadata --no-deps --format-version 1 --locked)
if [[ $metadata != *'"default_run":"zeolite-relay"'* ]]; then
  echo "cargo run does not start the relay: set default-run in crates/cli/Cargo.toml" >&2
  exit 1
fi

publishable=()
for manifest in crates/*/Cargo.toml bench-harness/Cargo.toml; do
  if ! grep -q '^publish = false' "$manifest"; then
    publishable+=(--package "$(cargo pkgid --manifest-path "$manifest")")
  fi
done
cargo package --locked --no-verify --allow-dirty "${publishable[@]}"
