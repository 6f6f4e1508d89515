#!/usr/bin/env bash
# Runs the Autobahn test suite against the echo server of crates/websocket.
#
#   scripts/clients/autobahn.sh target/debug/examples/echo [CASES]      CASES: '*' by default, or '12.1.*'
#
# Needs jq, and wstest on PATH: `pip install autobahntestsuite` with Python 2.7.
set -euo pipefail
report=target/autobahn
mkdir -p "$report"

coproc SERVER { exec "$1"; }
trap 'kill "$SERVER_PID"' EXIT
read -r url <&"${SERVER[0]}"

jq -n --arg url "$url" --arg cases "${2:-*}" --arg outdir "$report" \
  '{$outdir, servers: [{agent: "zeolite", $url}], cases: [$cases]}' >"$report/spec.json"
wstest --mode fuzzingclient --spec "$report/spec.json"

jq -r '.zeolite[].behavior' "$report/index.json" | sort | uniq -c
echo "The report is $report/index.html. All cases passed:"
jq -e '[.zeolite[] | .behavior, .behaviorClose] - ["OK", "NON-STRICT", "INFORMATIONAL"] == []' "$report/index.json"
