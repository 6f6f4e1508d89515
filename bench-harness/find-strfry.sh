#!/bin/sh
# Runs before the release build, which takes minutes. Rejects a mistyped path to another relay, and warns if strfry is
# absent. It looks in the same places as `find_program` in src/testbed/engine.rs.
set -eu

require_file() {
  if [ -n "$2" ] && [ ! -f "$2" ]; then
    echo "error: $1=$2 is not a file" >&2
    exit 1
  fi
}

require_file STRFRY_BIN "${STRFRY_BIN:-}"
require_file NOSFRY_BIN "${NOSFRY_BIN:-}"
require_file MAGNITUDE_RELAY_BIN "${MAGNITUDE_RELAY_BIN:-}"
if [ -z "${STRFRY_BIN:-}" ] && [ ! -f target/release/strfry ] && ! command -v strfry >/dev/null; then
  echo "warning: strfry was not found, so it will not be measured. Build it from https://github.com/hoytech/strfry," \
    "then put it on PATH or set STRFRY_BIN=/path/to/strfry." >&2
fi
