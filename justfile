# Each recipe is a plain shell command, so everything here also works without `just`.
#
# The benchmarks include strfry if it is on PATH or STRFRY_BIN points to it. Each benchmark prints a table and writes
# results/DATE/report.md. See `just bench --help` for more options.
#
# `just --list` shows the everyday recipes. The private ones run in the same way.

[private]
default:
    @{{just_executable()}} --list --unsorted

# Run an optimised relay on ws://127.0.0.1:7447
serve:
    cargo run --release

# Benchmark syncs between zeolite and strfry
bench-sync *ARGS: find-strfry build-programs
    target/release/zeolite-bench sync {{ARGS}}

# The same with a busy source on a slow link
bench-sync-slow *ARGS: find-strfry build-programs
    target/release/zeolite-bench sync --round-trip-ms 100 --mbit-per-s 20 --realistic {{ARGS}}

# Run all benchmarks briefly, or one in full
bench *ARGS: find-strfry build-programs
    target/release/zeolite-bench run {{ARGS}}

# Compare two results directories
bench-cmp OLD NEW: build-programs
    target/release/zeolite-bench cmp {{OLD}} {{NEW}}

# Remeasure the published results (up to two hours)
figures *ARGS: find-strfry build-programs
    target/release/zeolite-bench figures {{ARGS}}

# Run a local three-node cluster
cluster *ARGS:
    cargo build --release && scripts/cluster/local.sh {{ARGS}}

# Build archives and Debian packages in target/dist
release *ARCHS:
    scripts/deploy/release.sh {{ARCHS}}

# Build Python and npm packages in target/dist
packages:
    cargo build --release --locked && scripts/packages/build.py

# Run the Rust tests, and list any that were skipped
test *ARGS:
    .ci/test.sh {{ARGS}}

# Run only the unit, protocol and database tests
test-quick:
    cargo test --workspace --lib --test proto --test session --test db

# Check formatting, and lint the scripts
lint:
    .ci/lint.sh

# Regenerate the tables in docs/reference
docs:
    WRITE_REFERENCE=1 cargo test --workspace --lib reference_lists_every

# Run everything that CI runs
ci:
    bash .ci/run

# Run each randomised test with N new seeds
soak N="1000" *ARGS="--workspace":
    TEST_DEPTH=100 ZEOLITE_SEEDS={{N}} PROPTEST_RNG_SEED={{`date +%s`}} cargo test --no-fail-fast {{ARGS}}

# Development
# -----------

# Bundle the third-party code that the web UI loads for remote signers and QR codes; needs Node and npm
[private]
page-library:
    scripts/page/library/build.sh

# Retake the web UI screenshot, docs/page.png (two minutes); needs Node, Chromium, pngquant and the Inter font
[private]
page-picture:
    cargo build && scripts/page/run.sh screenshot.mjs

# Run the tests as an unprivileged user on a minimal system; TEST_CORES=N fakes N cores. See .ci/minimal.sh
[private]
test-minimal *ARGS:
    .ci/test.sh --config "target.'cfg(unix)'.runner = ['$PWD/.ci/minimal.sh']" {{ARGS}}

# Interoperability tests
# ----------------------

# Test the web UI in headless Chromium; needs Node and npm
[private]
check-page:
    cargo build && scripts/page/run.sh

# Test nostr-tools, NDK, Nostrify, applesauce and nostr-fetch against the relay, then test a private relay; needs Node and npm. In browsers: `just check-clients chromium firefox`
[private]
check-clients *CLIENTS:
    cargo build && npm install --prefix scripts/clients --no-package-lock && node scripts/clients/run.mjs target/debug/zeolite-relay {{CLIENTS}}
    node scripts/clients/private-relay.test.mjs target/debug/zeolite-relay

# Test the mirror against up to six other relay implementations, three of which it installs; needs Node and Python. To run a subset: `just check-relays nostr-sdk restore`
[private]
check-relays *ARGS:
    cargo build && scripts/relays/run.sh target/debug {{ARGS}}

# Test the mirror against strfry; STRFRY_BIN must be the absolute path of the strfry binary
[private]
check-strfry:
    cargo test --workspace --test strfry

# Simulate each outage and check which alerts a real Prometheus fires; needs `apt install prometheus`. To run a subset: `just check-alerts store_full`
[private]
check-alerts *SCENARIOS:
    promtool test rules scripts/deploy/monitoring/alerts.test.yml
    cargo build && python3 -B scripts/outages/check.py target/debug {{SCENARIOS}}

# Run the Autobahn test suite against the WebSocket codec; needs jq and wstest (`pip install autobahntestsuite`, Python 2.7)
[private]
autobahn CASES="*":
    cargo build -p zeolite-websocket --example echo && scripts/clients/autobahn.sh target/debug/examples/echo '{{CASES}}'

# Compare the batch verifier with k256 on ten million valid, mutated and crafted signatures
[private]
differential-bip340:
    cargo run --release -p bip340-batch --example differential -- 10000000

# Long-running tests
# ------------------

# Simulate months of relay operation, with all features and with injected faults, for LIVES random seeds
[private]
simulate-life LIVES="2000":
    cargo build --release && cargo run -p zeolite-testkit --example lives -- target/release/zeolite-relay {{LIVES}}

# Replay the given seeds of simulate-life with a debug build
[private]
replay-life +SEEDS:
    cargo build && cargo run -p zeolite-testkit --example lives -- target/debug/zeolite-relay --seeds {{SEEDS}}

# Simulate power cuts and failing disks
[private]
power-cuts SEEDS="1000":
    TEST_DEPTH=100 ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-store --test disk

# Do a rolling upgrade of three nodes under load, then kill nodes and NATS servers KILLS times; needs nats-server
[private]
cluster-kills KILLS="300":
    ZEOLITE_SEEDS=1 CLUSTER_KILLS={{KILLS}} cargo test -p zeolite-cli --test cluster load::upgrades -- --nocapture

# Run a small bench-collect, killing the collector KILLS times at random moments
[private]
collect-kills KILLS="200": (bench-collect "5000" "--kills" KILLS)

# Test mirrors against simulated upstreams that fail, lie and reject requests, for SEEDS random seeds
[private]
simulate-mirror SEEDS="10000":
    TEST_DEPTH=100 ZEOLITE_SEEDS={{SEEDS}} cargo test --release -p zeolite-mirror --test simulation

# Run the collector against 5,000 simulated upstreams, 46 % of them dead, and report events found, memory and sockets
[private]
simulate-collect *ARGS: build-programs
    target/release/zeolite-bench simulate-collect {{ARGS}}

# Compare live feeds with a naive reference store, for SEEDS random seeds
[private]
live-worlds SEEDS="10000":
    TEST_DEPTH=100 ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-db --test db worlds

# Fuzzing and security
# --------------------

# Fuzz json, websocket, deflate, sha256 or record with AddressSanitizer, until interrupted or for SECONDS: `just fuzz json 600`; needs cargo-fuzz (`cargo install --locked cargo-fuzz`), but not nightly Rust
[private]
fuzz TARGET SECONDS="0" *LIBFUZZER_ARGS:
    crates/proto/fuzz/run.sh {{TARGET}} {{SECONDS}} {{LIBFUZZER_ARGS}}

# Fuzz the batch signature verifier, until interrupted or for SECONDS; needs cargo-fuzz
[private]
fuzz-bip340 SECONDS="0":
    mkdir -p target/fuzz/corpus/batch
    cd crates/bip340-batch && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none --no-trace-compares batch ../../target/fuzz/corpus/batch fuzz/corpus/batch -- -max_total_time={{SECONDS}} -entropic_scale_per_exec_time=1

# Fuzz the handling of NIP-77 messages, until interrupted or for SECONDS; needs cargo-fuzz
[private]
fuzz-reconcile SECONDS="0":
    mkdir -p target/fuzz/corpus/frames
    cd crates/reconcile && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none frames ../../target/fuzz/corpus/frames fuzz/corpus/frames -- -max_total_time={{SECONDS}}

# Fuzz the store for events that cause the most work per byte, until interrupted or for SECONDS; needs cargo-fuzz
[private]
fuzz-costs SECONDS="0":
    mkdir -p target/fuzz/corpus/costs
    cd crates/store && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none costs ../../target/fuzz/corpus/costs -- -max_total_time={{SECONDS}}

# Fuzz the reader of the write-ahead journal, until interrupted or for SECONDS; needs cargo-fuzz, and is fastest with TMPDIR on a RAM disk
[private]
fuzz-journal SECONDS="0":
    mkdir -p target/fuzz/corpus/journal
    cd crates/store && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none journal ../../target/fuzz/corpus/journal -- -max_total_time={{SECONDS}} -max_len=64

# Run every fuzzer for SECONDS; needs cargo-fuzz
[private]
fuzz-all SECONDS="300": (fuzz-bip340 SECONDS) (fuzz-reconcile SECONDS) (fuzz-costs SECONDS) (fuzz-journal SECONDS)
    for target in json websocket deflate sha256 record; do crates/proto/fuzz/run.sh $target {{SECONDS}} || exit; done

# Check Cargo.lock against the RustSec advisory database; needs cargo-audit (`cargo install --locked cargo-audit`). Offline: `just audit --no-fetch --db DIR`
[private]
audit *ARGS:
    cargo audit {{ARGS}}

# More benchmarks
# ---------------

# Benchmark one component: proto, compact, sha256, bip340, index, reconcile, deflate, frames, store, tree or live; `short` runs a short version of each
[private]
bench-part NAME *ARGS:
    {{just_executable()}} bench-{{NAME}} {{ARGS}}

# Benchmark the collector: events found, bytes transferred, time compared with strfry, a restart, its verdicts and 10 kills (about 5 minutes)
[private]
bench-collect *ARGS: find-strfry build-programs
    target/release/zeolite-bench collect {{ARGS}}

# Measure authentication, joining and the size of the signed member list on private relays with 100 and 100,000 members (about 2 minutes)
[private]
bench-members *ARGS: build-programs
    target/release/zeolite-bench members {{ARGS}}

# Benchmark a store that is five times larger than memory, on the disk that holds DIR (about 15 minutes for each relay); needs the right to create cgroups
[private]
bench-disk DIR *ARGS: find-strfry build-programs
    target/release/zeolite-bench run disk disk-apps --out {{quote(DIR)}}/zeolite-bench-$(date +%s) {{ARGS}}

# Write ten million events to a relay with disk space for half of them and 2 GB of memory, to see what grows over time
[private]
bench-aging *ARGS: build-programs
    target/release/zeolite-bench aging {{ARGS}}

# Compare search over a million notes with SQLite FTS5, and ingest with search on and off; needs python3
[private]
bench-search *ARGS: build-programs
    target/release/zeolite-bench run search ingest --engine-file bench-harness/more/zeolite-no-search.toml --engine zeolite,zeolite-no-search {{ARGS}}

# Measure latency to the OK and to a subscriber on another node, with mirrors and with NATS; needs nats-server
[private]
bench-cluster: build-programs
    CLUSTER_EVENTS=2000 CLUSTER_PROGRAM="$PWD/target/release/zeolite-relay" cargo test -p zeolite-cli --test cluster load::corpus -- --nocapture

# Run a thousand clients at ten times their rate limits, and measure the cost of rejections and the effect on other clients
[private]
bench-abuse: build-programs
    target/release/zeolite-bench run abuse --engine-file bench-harness/more/zeolite-limited.toml --engine zeolite-limited --scenario-file bench-harness/more/abuse.toml

# Measure broadcasts from light load to overload, compared with a relay that does not batch its socket writes
[private]
bench-broadcast *ARGS: build-programs
    target/release/zeolite-bench run broadcast-sweep --scenario-file bench-harness/more/broadcast-sweep.toml --engine-file bench-harness/more/zeolite-never-wait.toml --engine zeolite,zeolite-never-wait {{ARGS}}

# Benchmark ingest and mirroring with and without the CPU's SHA instructions
[private]
bench-no-sha *ARGS: build-programs
    target/release/zeolite-bench run ingest sync-auto --engine-file bench-harness/more/zeolite-no-sha.toml --engine zeolite,zeolite-no-sha {{ARGS}}

# Benchmark ingest with and without a write policy plugin that accepts everything; needs python3
[private]
bench-plugin: build-programs
    target/release/zeolite-bench run ingest --engine-file bench-harness/more/zeolite-accept-all.toml --engine zeolite,zeolite-accept-all

# Measure the load generator's own maximum throughput, against a relay that does nothing
[private]
bench-generator: build-programs
    target/release/zeolite-bench run fanout --engine-file bench-harness/more/null-server.toml --engine null-server,zeolite

# Releasing
# ---------

# Compile a release's examples and doc tests against the current crates
[private]
check-api RELEASE="9e10c1dd":
    scripts/check-api.sh {{RELEASE}}

# Record a release's interface for the compatibility tests: `just freeze-release 22e9b1c target/release`
[private]
freeze-release COMMIT PROGRAMS:
    cargo run -p zeolite-cli --example freeze-release -- {{COMMIT}} {{PROGRAMS}}

# Create a store with a release's binary, for the compatibility tests: `just freeze-store 8 target/release`
[private]
freeze-store FORMAT PROGRAMS:
    cargo run -p zeolite-testkit --example freeze_store -- {{PROGRAMS}}/zeolite-relay crates/store/tests/released/format-{{FORMAT}}.tar.zst

# Used by other recipes
# ---------------------

# Warn if strfry is absent, before the long build
[private]
find-strfry:
    @bench-harness/find-strfry.sh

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
