#!/usr/bin/env bash
# Compiles the examples of a release, and runs the doc tests of its READMEs and crate headers, against
# the crates of HEAD. Usage: scripts/check-api.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
release=$1
export CARGO_TARGET_DIR=$PWD/target
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
git archive HEAD | tar -x -C "$copy"

for file in $(git ls-tree -r --name-only "$release" crates); do
  [ -d "$copy/$(dirname "$file")" ] || continue
  case $file in
    crates/testkit/*) ;;
    crates/*/examples/* | crates/*/README.md) git show "$release:$file" >"$copy/$file" ;;
    crates/*/src/lib.rs)
      { git show "$release:$file" | grep '^//!' && git show "HEAD:$file" | grep -v '^//!'; } >"$copy/$file"
      ;;
  esac
done

cd "$copy"
cargo check --workspace --examples --locked
cargo test --workspace --doc --locked
