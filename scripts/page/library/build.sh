#!/usr/bin/env bash
# Builds the bundle of third-party code that the relay serves to its page, from the lock file beside this script.
# `build.sh --check` changes nothing, and fails if the committed bundle differs from the result.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. .ci/common.sh

BUNDLE=crates/relay/templates/vendor/library.min.js
work=target/page-library

install_npm scripts/page/library "$work"
# Node finds packages only in folders above a script.
cp scripts/page/library/*.mjs "$work"
node "$work/bundle.mjs" >"$work/library.min.js"

if [ "${1:-}" != --check ]; then
  cp "$work/library.min.js" "$BUNDLE"
elif ! cmp -s "$work/library.min.js" "$BUNDLE"; then
  echo "$BUNDLE is not what scripts/page/library builds: run \`just page-library\`" >&2
  exit 1
fi
