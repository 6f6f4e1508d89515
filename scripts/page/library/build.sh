#!/usr/bin/env bash
# Builds the bundles of third-party code that the relay serves to its page, from the lock file beside this script.
# `build.sh --check` changes nothing, and fails if a committed bundle differs from the result.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. .ci/common.sh

VENDOR=crates/relay/templates/vendor
work=target/page-library

install_npm scripts/page/library "$work"
# Node finds packages only in folders above a script.
cp scripts/page/library/*.mjs "$work"
node "$work/bundle.mjs" entry.mjs pageLibrary >"$work/library.min.js"
node "$work/bundle.mjs" links.mjs linkLibrary >"$work/links.min.js"

for bundle in library.min.js links.min.js; do
  if [ "${1:-}" != --check ]; then
    cp "$work/$bundle" "$VENDOR"
  elif ! cmp -s "$work/$bundle" "$VENDOR/$bundle"; then
    echo "$VENDOR/$bundle is not what scripts/page/library builds: run \`just page-library\`" >&2
    exit 1
  fi
done
