#!/usr/bin/env bash
# Tests the relay's page in headless Chromium, with the debug build that `cargo build` or `cargo test` left.
# Skips the test, and says so, if Node, Chromium or the npm packages cannot be had.
#
#   CHROMIUM=PATH    the browser, if it is not on PATH
#   SCREENSHOTS=DIR  saves the page in light and dark, for phone and desktop
set -euo pipefail
cd "$(dirname "$0")/../.."

skip() {
  echo "SKIPPED: the browser test of the page (scripts/page/page.test.mjs): $1"
  exit 0
}

find_browser() {
  command -v "${CHROMIUM:-chromium}" || command -v chromium-browser || command -v google-chrome
}

node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' 2>/dev/null || skip "Node 20 or newer is not installed"
if ! find_browser >/dev/null && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
  echo "installing Chromium"
  { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends chromium; } >/dev/null || true
fi
CHROMIUM=$(find_browser) || skip "Chromium is not installed"
npm install --prefix scripts/page --no-package-lock --ignore-scripts --no-audit --no-fund || skip "its npm packages cannot be installed"

export CHROMIUM RELAY="${CARGO_TARGET_DIR:-target}/debug/zeolite-relay"
exec node --test-reporter=spec scripts/page/page.test.mjs
