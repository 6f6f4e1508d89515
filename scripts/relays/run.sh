#!/usr/bin/env bash
# Installs three relays of other makers in target/relays, and checks the mirror against them: `run.sh target/debug`.
# `run.sh --help` has the rest. Skips the check, and says so, if they cannot be had.
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/common.sh

cannot_run() {
  skip "the mirror against other relays" "$1"
  exit 0
}

[ "$(uname)" = Linux ] || cannot_run "it needs Linux"
has_node || cannot_run "npm and Node 20.19 or newer are not installed: apt install nodejs npm"
install_npm scripts/relays target/relays || cannot_run "its npm packages cannot be installed"
install_pip scripts/relays/requirements.txt target/relays/python --no-deps ||
  cannot_run "it needs a network and Python 3.11 with pip: apt install python3-pip"

# Node finds packages only in folders above a script.
cp scripts/relays/serve-core.mjs target/relays
exec python3 -B scripts/relays/check.py "$@"
