# Each recipe is a plain shell command, so everything here also works without `just`.
#
# The benchmarks include strfry if it is on PATH or STRFRY_BIN points to it. Each benchmark prints a table and writes
# results/DATE/report.md. See `just bench --help` for more options.

[private]
default:
    @{{just_executable()}} --list --unsorted

# Run the relay on ws://127.0.0.1:7447, storing its data in ./zeolite-data
[group('run and build')]
serve:
    cargo run --release

# Run a local three-node cluster, behind HAProxy if installed; `just cluster nats` adds three NATS servers
[group('run and build')]
cluster *ARGS:
    cargo build --release && scripts/cluster/local.sh {{ARGS}}

# Build release archives and Debian packages in target/dist: `just release arm64`, `just release --programs DIR`; see docs/install.md
[group('run and build')]
release *ARCHS:
    scripts/deploy/release.sh {{ARCHS}}

# Build a Python wheel and npm packages containing both binaries, in target/dist; needs Python
[group('run and build')]
packages:
    cargo build --release --locked && scripts/packages/build.py

# Benchmark syncing 100,000 events between every pairing of zeolite and strfry, by NIP-77 and by pagination (under 3 minutes); `just bench-sync 1000000` syncs a million
[group('run and build')]
bench-sync *ARGS: build-programs
    target/release/zeolite-bench sync {{ARGS}}

# Run a short version of every benchmark (under 10 minutes), or one suite at full size: `just bench fanout`
[group('run and build')]
bench *ARGS: build-programs
    target/release/zeolite-bench run {{ARGS}}

# Run the Rust tests, then list any that were skipped
[group('development')]
test *ARGS:
    .ci/test.sh {{ARGS}}

# Run the unit, protocol and database tests (under a minute once built)
[group('development')]
test-quick:
    cargo test --workspace --lib --test proto --test session --test db

# Check Rust formatting, and run the linters and type checkers for JavaScript, Python and shell
[group('development')]
lint:
    .ci/lint.sh

# Run everything that CI runs: formatting, linters, packaging, clippy, docs and tests
[group('development')]
ci:
    bash .ci/run

# Regenerate the tables in docs/reference from the code
[group('development')]
docs:
    WRITE_REFERENCE=1 cargo test --workspace --lib reference_lists_every

# Bundle the third-party code that the web UI loads for remote signers and QR codes; needs Node and npm
[group('development')]
page-library:
    scripts/page/library/build.sh

# Retake the web UI screenshot, docs/page.png (two minutes); needs Node, Chromium, pngquant and the Inter font
[group('development')]
page-picture:
    cargo build && scripts/page/run.sh screenshot.mjs

# Test the web UI in headless Chromium; needs Node and npm
[group('interoperability tests')]
check-page:
    cargo build && scripts/page/run.sh

# Test nostr-tools, NDK, Nostrify, applesauce and nostr-fetch against the relay, then test a private relay; needs Node and npm. In browsers: `just check-clients chromium firefox`
[group('interoperability tests')]
check-clients *CLIENTS:
    cargo build && npm install --prefix scripts/clients --no-package-lock && node scripts/clients/run.mjs target/debug/zeolite-relay {{CLIENTS}}
    node scripts/clients/private-relay.test.mjs target/debug/zeolite-relay

# Test the mirror against up to six other relay implementations, three of which it installs; needs Node and Python. To run a subset: `just check-relays nostr-sdk restore`
[group('interoperability tests')]
check-relays *ARGS:
    cargo build && scripts/relays/run.sh target/debug {{ARGS}}

# Test the mirror against strfry; STRFRY_BIN must be the absolute path of the strfry binary
[group('interoperability tests')]
check-strfry:
    cargo test --workspace --test strfry

# Simulate each outage and check which alerts a real Prometheus fires; needs `apt install prometheus`. To run a subset: `just check-alerts store_full`
[group('interoperability tests')]
check-alerts *SCENARIOS:
    promtool test rules scripts/deploy/monitoring/alerts.test.yml
    cargo build && python3 -B scripts/outages/check.py target/debug {{SCENARIOS}}

# Run the Autobahn test suite against the WebSocket codec; needs jq and wstest (`pip install autobahntestsuite`, Python 2.7)
[group('interoperability tests')]
autobahn CASES="*":
    cargo build -p zeolite-websocket --example echo && scripts/clients/autobahn.sh target/debug/examples/echo '{{CASES}}'

# Compare the batch verifier with k256 on ten million valid, mutated and crafted signatures
[group('interoperability tests')]
differential-bip340:
    cargo run --release -p bip340-batch --example differential -- 10000000

# Run each randomised test with N new seeds: `just soak`, `just soak 20000 -p zeolite-store`. A failure prints how to replay it
[group('long-running tests')]
soak N="1000" *ARGS="--workspace":
    ZEOLITE_SEEDS={{N}} cargo test --no-fail-fast {{ARGS}}

# Simulate months of relay operation, with all features and with injected faults, for LIVES random seeds
[group('long-running tests')]
simulate-life LIVES="2000":
    cargo build --release && cargo run -p zeolite-testkit --example lives -- target/release/zeolite-relay {{LIVES}}

# Replay the given seeds of simulate-life with a debug build
[group('long-running tests')]
replay-life +SEEDS:
    cargo build && cargo run -p zeolite-testkit --example lives -- target/debug/zeolite-relay --seeds {{SEEDS}}

# Simulate power cuts and failing disks, with ten power cuts per seed
[group('long-running tests')]
power-cuts SEEDS="1000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-store --test disk

# Do a rolling upgrade of three nodes under load, then kill nodes and NATS servers KILLS times; needs nats-server
[group('long-running tests')]
cluster-kills KILLS="300":
    CLUSTER_KILLS={{KILLS}} cargo test -p zeolite-cli --test cluster load::upgrades -- --nocapture

# Run a small bench-collect, killing the collector KILLS times at random moments
[group('long-running tests')]
collect-kills KILLS="200": (bench-collect "5000" "--kills" KILLS)

# Test mirrors against simulated upstreams that fail, lie and reject requests, for SEEDS random seeds
[group('long-running tests')]
simulate-mirror SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test --release -p zeolite-mirror --test simulation

# Run the collector against 5,000 simulated upstreams, 46 % of them dead, and report events found, memory and sockets
[group('long-running tests')]
simulate-collect *ARGS: build-programs
    target/release/zeolite-bench simulate-collect {{ARGS}}

# Compare live feeds with a naive reference store, for SEEDS random seeds
[group('long-running tests')]
live-worlds SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-db --test db worlds

# Fuzz json, websocket, deflate, sha256 or record with AddressSanitizer, until interrupted or for SECONDS: `just fuzz json 600`; needs cargo-fuzz (`cargo install cargo-fuzz`), but not nightly Rust
[group('fuzzing and security')]
fuzz TARGET SECONDS="0" *LIBFUZZER_ARGS:
    crates/proto/fuzz/run.sh {{TARGET}} {{SECONDS}} {{LIBFUZZER_ARGS}}

# Fuzz the batch signature verifier until interrupted; needs cargo-fuzz
[group('fuzzing and security')]
fuzz-bip340:
    cd crates/bip340-batch && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none batch

# Fuzz the handling of NIP-77 messages until interrupted; needs cargo-fuzz
[group('fuzzing and security')]
fuzz-reconcile:
    cd crates/reconcile && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none frames

# Fuzz the store for events that cause the most work per byte, until interrupted; needs cargo-fuzz
[group('fuzzing and security')]
fuzz-costs:
    cd crates/store && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none costs

# Check Cargo.lock against the RustSec advisory database; needs cargo-audit (`cargo install cargo-audit`). Offline: `just audit --no-fetch --db DIR`
[group('fuzzing and security')]
audit *ARGS:
    cargo audit {{ARGS}}

# Rerun every benchmark that the docs quote, and update docs/benchmarks/README.md and the README's tables (about three hours); needs strfry. For one section: `just figures --only apps`
[group('more benchmarks')]
figures *ARGS: build-programs
    target/release/zeolite-bench figures {{ARGS}}

# Compare two results directories and show the changes that exceed noise
[group('more benchmarks')]
bench-cmp OLD NEW: build-programs
    target/release/zeolite-bench cmp {{OLD}} {{NEW}}

# Benchmark one component: proto, compact, sha256, bip340, index, reconcile, deflate, frames, store, tree or live; `short` runs a short version of each
[group('more benchmarks')]
bench-part NAME *ARGS:
    {{just_executable()}} bench-{{NAME}} {{ARGS}}

# Run bench-sync against a busy source with stock limits over a 100 ms, 20 Mbit/s link, and repeat each sync
[group('more benchmarks')]
bench-sync-slow *ARGS: build-programs
    target/release/zeolite-bench sync --round-trip-ms 100 --mbit-per-s 20 --realistic {{ARGS}}

# Benchmark the collector: events found, bytes transferred, time compared with strfry, a restart, its verdicts and 10 kills (about 5 minutes)
[group('more benchmarks')]
bench-collect *ARGS: build-programs
    target/release/zeolite-bench collect {{ARGS}}

# Measure clients' OK and delivery latency, both idle and while the relay collects from 4 others (about a minute)
[group('more benchmarks')]
bench-collect-clients *ARGS: build-programs
    target/release/zeolite-bench collect-clients {{ARGS}}

# Measure authentication, joining and the size of the signed member list on private relays with 100 and 100,000 members (about 2 minutes)
[group('more benchmarks')]
bench-members *ARGS: build-programs
    target/release/zeolite-bench members {{ARGS}}

# Benchmark a store that is five times larger than memory, on the disk that holds DIR (about 15 minutes for each relay); needs the right to create cgroups
[group('more benchmarks')]
bench-disk DIR *ARGS: build-programs
    target/release/zeolite-bench run disk disk-apps --out {{quote(DIR)}}/zeolite-bench-$(date +%s) {{ARGS}}

# Write ten million events to a relay with disk space for half of them and 2 GB of memory, to see what grows over time
[group('more benchmarks')]
bench-aging *ARGS: build-programs
    target/release/zeolite-bench aging {{ARGS}}

# Compare search over a million notes with SQLite FTS5, and ingest with search on and off; needs python3
[group('more benchmarks')]
bench-search *ARGS: build-programs
    target/release/zeolite-bench run search ingest --engine-file bench-harness/more/zeolite-no-search.toml --engine zeolite,zeolite-no-search {{ARGS}}

# Measure latency to the OK and to a subscriber on another node, with mirrors and with NATS; needs nats-server
[group('more benchmarks')]
bench-cluster: build-programs
    CLUSTER_EVENTS=2000 CLUSTER_PROGRAM="$PWD/target/release/zeolite-relay" cargo test -p zeolite-cli --test cluster load::corpus -- --nocapture

# Run a thousand clients at ten times their rate limits, and measure the cost of rejections and the effect on other clients
[group('more benchmarks')]
bench-abuse: build-programs
    target/release/zeolite-bench run abuse --engine-file bench-harness/more/zeolite-limited.toml --engine zeolite-limited --scenario-file bench-harness/more/abuse.toml

# Measure broadcasts from light load to overload, compared with a relay that does not batch its socket writes
[group('more benchmarks')]
bench-broadcast *ARGS: build-programs
    target/release/zeolite-bench run broadcast-sweep --scenario-file bench-harness/more/broadcast-sweep.toml --engine-file bench-harness/more/zeolite-never-wait.toml --engine zeolite,zeolite-never-wait {{ARGS}}

# Benchmark ingest and mirroring with and without the CPU's SHA instructions
[group('more benchmarks')]
bench-no-sha *ARGS: build-programs
    target/release/zeolite-bench run ingest sync-auto --engine-file bench-harness/more/zeolite-no-sha.toml --engine zeolite,zeolite-no-sha {{ARGS}}

# Benchmark ingest with and without a write policy plugin that accepts everything; needs python3
[group('more benchmarks')]
bench-plugin: build-programs
    target/release/zeolite-bench run ingest --engine-file bench-harness/more/zeolite-accept-all.toml --engine zeolite,zeolite-accept-all

# Measure the load generator's own maximum throughput, against a relay that does nothing
[group('more benchmarks')]
bench-generator: build-programs
    target/release/zeolite-bench run fanout --engine-file bench-harness/more/null-server.toml --engine null-server,zeolite

# Check the library crates' Rust API for breaking changes since a release; installs cargo-semver-checks if it is missing
[group('releasing')]
check-api RELEASE="14d4c5a":
    cargo semver-checks --version || cargo install --locked cargo-semver-checks
    CARGO_BUILD_BUILD_DIR="$PWD/target/semver-checks/build" cargo semver-checks --baseline-rev {{RELEASE}} --release-type minor --workspace {{ if RELEASE =~ "^(a30e3b8|22e9b1c|4d834a8)" { "--exclude zeolite-client" } else { "" } }} {{ if RELEASE =~ "^(a30e3b8|22e9b1c|4d834a8|76b645e)" { "--exclude zeolite-cpu" } else { "" } }} --exclude zeolite-plugin --exclude zeolite-cli --exclude zeolite-bench --exclude zeolite-loadgen --exclude zeolite-testkit

# Record a release's interface for the compatibility tests: `just freeze-release 22e9b1c target/release`
[group('releasing')]
freeze-release COMMIT PROGRAMS:
    cargo run -p zeolite-cli --example freeze-release -- {{COMMIT}} {{PROGRAMS}}

# Create a store with a release's binary, for the compatibility tests: `just freeze-store 8 target/release`
[group('releasing')]
freeze-store FORMAT PROGRAMS:
    cargo run -p zeolite-testkit --example freeze_store -- {{PROGRAMS}}/zeolite-relay crates/store/tests/released/format-{{FORMAT}}.tar.zst

# Used by other recipes
# ---------------------

# Build all binaries. The first command reuses the build of `cargo run --release`; the second reuses as much as its features allow
[private]
build-programs:
    cargo build --release
    cargo build --release --workspace --bin zeolite-bench --bin zeolite-load

# Run a short version of every microbenchmark
[private]
bench-short:
    cargo bench --workspace -- --short

# Measure parsing, hashing, matching and serialising an event
[private]
bench-proto:
    cargo bench -p zeolite-proto --bench proto

# Compare the fast-path event parser with serde_json
[private]
bench-compact:
    cargo bench -p zeolite-proto --bench compact

# Compare our multi-lane SHA-256 with ring
[private]
bench-sha256:
    ZEOLITE_CPU_FEATURES_OFF=sha cargo bench -p zeolite-proto --bench compact -- --sha256

# Compare batch signature verification with libsecp256k1
[private]
bench-bip340:
    cargo bench -p bip340-batch

# Compare the filter index with a linear scan, for 1k to 1M filters
[private]
bench-index:
    cargo bench -p zeolite-filter-index

# Compare reconciling two sets of 1M items with the negentropy crate
[private]
bench-reconcile:
    cargo bench -p zeolite-reconcile

# Compare the size and speed of event compression with zlib-rs
[private]
bench-deflate:
    cargo bench -p zeolite-websocket --bench deflate

# Compare WebSocket framing and the memory of an idle connection with fastwebsockets
[private]
bench-frames:
    cargo bench -p zeolite-websocket --bench frames

# Benchmark a store of 1M events: appends, size, reopening, lookups and scans
[private]
bench-store:
    cargo bench -p zeolite-store

# Compare our search of LMDB's pages with LMDB's own
[private]
bench-tree:
    TREE_EVENTS=500000 cargo test --release -p zeolite-store --lib batches_find_every_event -- --nocapture

# Benchmark live feeds; given the absolute path of a corpus, also over its events
[private]
bench-live CORPUS="":
    cargo bench -p zeolite-db -- {{CORPUS}}

# Run the queries of `just bench-live CORPUS` on nostr-lmdb
[private]
bench-live-nostr-lmdb CORPUS:
    cargo run --release --manifest-path crates/db/compare/Cargo.toml -- {{CORPUS}}

# Aliases for recipe names from earlier releases
# ----------------------------------------------

[private]
build-relay: build-programs
[private]
bench-all *ARGS: (bench "all" ARGS)
[private]
bench-churn: (bench "churn")
[private]
bench-conns: (bench "connections")
[private]
bench-fanout: (bench "fanout")
[private]
bench-import: (bench "transfer")
[private]
bench-ingest: (bench "ingest")
[private]
bench-pairs: (bench-sync "1000000")
[private]
bench-query: (bench "query")
[private]
bench-slow: (bench "slow")
[private]
bench-sockets: (bench "fanout" "ingest" "query" "connections" "slow")
[private]
bench-schnorr: bench-bip340
[private]
differential-schnorr: differential-bip340
[private]
fuzz-schnorr: fuzz-bip340
[private]
check-nostr-tools: (check-clients "nostr-tools")
[private]
bench-report DIR: build-programs
    target/release/zeolite-bench report {{DIR}}
