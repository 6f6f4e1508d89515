#!/usr/bin/env bash
# Checks with clippy all that can be built, also what `cargo test --workspace` never compiles.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh
list_skips_at_exit

# Without clippy the compiler's own check remains.
if has_component clippy clippy; then
  check() { cargo clippy "$@" -- -D warnings; }
else
  check() { cargo check "$@"; }
fi

# without_defaults PACKAGE DEPENDENCY: checks a package without its default features, which must
# leave out the dependency. Each package is checked alone, since another could switch features on.
without_defaults() {
  local selection=(--locked --package "$1" --no-default-features) dependencies
  dependencies=$(cargo tree "${selection[@]}" --edges normal --prefix none)
  if grep -q "^$2 v" <<<"$dependencies"; then
    echo "$1 needs $2 even without its default features: see 'cargo tree ${selection[*]} --invert $2'" >&2
    return 1
  fi
  check "${selection[@]}"
}

# A fuzz crate is a workspace without a lock file. A copy of its manifest gets the project's, so that
# the same versions are checked on every day.
fuzz_crate() {
  local copy=target/fuzz-manifests/${1//\//-}
  mkdir -p "$copy"
  sed "s|path = \"|&../../../$1/|" "$1/Cargo.toml" >"$copy/Cargo.toml"
  cp Cargo.lock "$copy"
  # Nothing is linked, so the name of a library saves building libFuzzer, which is C++.
  CUSTOM_LIBFUZZER_PATH=$PWD/$copy/libfuzzer.a \
    check --manifest-path "$copy/Cargo.toml" --target-dir "${CARGO_TARGET_DIR:-target}"
}

# This includes the examples and the benchmarks.
step check --locked --workspace --all-targets
step check --locked --workspace --all-targets --all-features
# The pattern also selects tests that have `test = false`.
step check --locked --workspace --test '*'

step without_defaults zeolite-cli tantivy
step without_defaults zeolite-relay tantivy
step without_defaults zeolite-search tantivy
step without_defaults zeolite-db rustls

for crate in crates/*/fuzz; do
  step fuzz_crate "$crate"
done
