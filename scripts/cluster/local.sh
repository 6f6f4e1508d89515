#!/usr/bin/env bash
# Runs three nodes on this machine until Ctrl-C, behind HAProxy if that is installed. Their stores are removed at the end.
#
#   scripts/cluster/local.sh         the nodes mirror each other
#   scripts/cluster/local.sh nats    with three NATS servers; needs nats-server on PATH
#
#   RELAY=PATH    the program, if it is not target/release/zeolite-relay
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
relay=${RELAY:-$here/../../target/release/zeolite-relay}

fail() {
  echo "$1" >&2
  exit 1
}

[[ $* =~ ^(nats)?$ ]] || fail "usage: $0 [nats]"
[ -x "$relay" ] || fail "there is no $relay: run cargo build --release"
[ -z "$*" ] || command -v nats-server >/dev/null || fail "nats-server is not on PATH: see docs/cluster-nats.md"

dir=$(mktemp -d)
clean_up() {
  # A child that is interrupted before it runs its program gets here too.
  [ "$BASHPID" = $$ ] || return
  trap '' INT TERM
  kill $(jobs -p) 2>/dev/null || true
  wait
  rm -r "$dir"
}
trap clean_up EXIT
trap exit INT TERM

(umask 077; od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > "$dir/cluster.key")
cat > "$dir/relay.toml" <<END
relay.urls = ["ws://127.0.0.1:7447", "ws://127.0.0.1:7451", "ws://127.0.0.1:7452", "ws://127.0.0.1:7453"]

[cluster]
nodes = ["ws://127.0.0.1:7451", "ws://127.0.0.1:7452", "ws://127.0.0.1:7453"]
key_file = "$dir/cluster.key"
END

if [ "$*" = nats ]; then
  echo 'nats = ["nats://127.0.0.1:7461", "nats://127.0.0.1:7462", "nats://127.0.0.1:7463"]' >> "$dir/relay.toml"
  for n in 1 2 3; do
    nats-server -c "$here/nats.conf" -n "nats$n" -p "746$n" -sd "$dir/nats$n" --cluster "nats://127.0.0.1:747$n" \
      --routes nats://127.0.0.1:7471,nats://127.0.0.1:7472,nats://127.0.0.1:7473 2> "$dir/nats$n.log" &
    echo "NATS $n: nats://127.0.0.1:746$n, process $!"
  done
fi

for n in 1 2 3; do
  "$relay" --config "$dir/relay.toml" --listen "127.0.0.1:745$n" --db "$dir/node$n" 2> "$dir/node$n.log" &
  echo "node $n: ws://127.0.0.1:745$n, process $!"
done

for n in 1 2 3; do
  until grep -qs 'this node is ready' "$dir/node$n.log"; do
    ((SECONDS < 30)) || fail "node $n is not ready: $(tail -n 5 "$dir"/*.log)"
    sleep 0.1
  done
done

if command -v haproxy >/dev/null; then
  haproxy -db -f "$here/haproxy.cfg" &
  echo "HAProxy: ws://127.0.0.1:7447, process $!"
fi
echo "ready; configuration, stores and logs are in $dir"
wait
