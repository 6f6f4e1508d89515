#!/usr/bin/env bash
# Tests the relay's page in headless Chromium, with the debug build that `cargo build` or `cargo test` left.
# Skips the tests, and says so, if Node, Chromium or the npm packages cannot be had.
# `run.sh SCRIPT ARGS` runs another script of this folder instead.
#
#   CHROMIUM=PATH    the browser, if it is not on PATH
#   SCREENSHOTS=DIR  saves the page in light and dark, for phone and desktop
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/common.sh

script=${1:-}

cannot_run() {
  if [ -n "$script" ]; then
    echo "$script cannot run: $1" >&2
    exit 1
  fi
  for file in scripts/page/*.test.mjs; do skip "$file" "$1"; done
  exit 0
}

find_browser() {
  command -v "${CHROMIUM:-chromium}" || command -v chromium-browser || command -v google-chrome
}

has_node || cannot_run "npm and Node 20.19 or newer are not installed: apt install nodejs npm"
find_browser >/dev/null || install_in_ci chromium || true
CHROMIUM=$(find_browser) || cannot_run "Chromium is not installed: apt install chromium, or set CHROMIUM"
install_npm scripts/page target/page || cannot_run "its npm packages cannot be installed"

# Node finds packages only in folders above a script. The copies lie as deep as the originals, so relative paths hold.
rm -f target/page/*.mjs
cp scripts/page/*.mjs target/page

export CHROMIUM RELAY="${CARGO_TARGET_DIR:-target}/debug/zeolite-relay"
[ -z "$script" ] || exec node "target/page/${script##*/}" "${@:2}"

PATH=$PATH:/usr/sbin
for program in nginx openssl; do
  command -v "$program" >/dev/null || install_in_ci "$program" && continue
  skip scripts/page/proxy.test.mjs "$program is not installed: apt install $program"
  rm -f target/page/proxy.test.mjs
done
exec node --test --test-concurrency=1 --test-reporter=spec target/page/*.test.mjs
