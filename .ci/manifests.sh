#!/usr/bin/env bash
# Checks what the manifests promise, without compiling.
set -euo pipefail
cd "$(dirname "$0")/.."

# The README's first command.
metadata=$(cargo metadata --no-deps --format-version 1 --locked)
if [[ $metadata != *'"default_run":"zeolite-relay"'* ]]; then
  echo "cargo run does not start the relay: set default-run in crates/cli/Cargo.toml" >&2
  exit 1
fi

features() {
  cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u
}
rebuilt=$(comm -23 <(features --edges no-dev) <(features --workspace))
if [ -n "$rebuilt" ]; then
  echo "the tests build these crates with more features than cargo run: add those to crates/cli/Cargo.toml" >&2
  echo "$rebuilt" >&2
  exit 1
fi

publishable=()
for manifest in crates/*/Cargo.toml bench-harness/Cargo.toml; do
  if ! grep -q '^publish = false' "$manifest"; then
    publishable+=(--package "$(cargo pkgid --manifest-path "$manifest")")
  fi
done
cargo package --locked --no-verify --allow-dirty "${publishable[@]}"
