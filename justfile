# One plain command a recipe: everything here also works without `just`.
#
# strfry takes part in the benchmarks when it is on PATH or in STRFRY_BIN. Each of them prints a table and writes
# results/DATE/report.md. `just bench --help` has the rest.

[private]
default:
    @{{just_executable()}} --list --unsorted

# Start the relay on ws://127.0.0.1:7447 with its store in ./zeolite-data
[group('use')]
serve:
    cargo run --release

# Three nodes on this machine, behind HAProxy if it is installed; `just cluster nats` adds three NATS servers
[group('use')]
cluster *ARGS:
    cargo build --release && scripts/cluster/local.sh {{ARGS}}

# Archives and Debian packages in target/dist: `just release arm64`, `just release --programs DIR`; see docs/install.md
[group('use')]
release *ARCHS:
    scripts/deploy/release.sh {{ARCHS}}

# A Python wheel and npm packages with both programs, in target/dist; needs Python
[group('use')]
packages:
    cargo build --release --locked && scripts/packages/build.py

# zeolite and strfry mirror 100,000 events, in all pairs, by NIP-77 and by pages, under 3 minutes; `just bench-sync 1000000` for a million
[group('use')]
bench-sync *ARGS: build-programs
    target/release/zeolite-bench sync {{ARGS}}

# Everything small, under 10 minutes; or one set in full: `just bench fanout`
[group('use')]
bench *ARGS: build-programs
    target/release/zeolite-bench run {{ARGS}}

# The Rust tests, and then a list of those that were skipped
[group('develop')]
test *ARGS:
    .ci/test.sh {{ARGS}}

# Unit tests, and those of the protocol and the database; under a minute when built
[group('develop')]
test-quick:
    cargo test --workspace --lib --test proto --test session --test db

# The format of Rust, and the linters and type checkers for JavaScript, Python and shell
[group('develop')]
lint:
    .ci/lint.sh

# What CI runs: format, linters, packages, clippy, docs, tests
[group('develop')]
ci:
    bash .ci/run

# Write the tables of docs/reference from the code
[group('develop')]
docs:
    WRITE_REFERENCE=1 cargo test --workspace --lib reference_lists_every

# Bundle the third-party code that the page loads for remote signers and QR codes; needs Node and npm
[group('develop')]
page-library:
    scripts/page/library/build.sh

# Take docs/page.png again, in two minutes; needs Node, Chromium, pngquant and the font Inter
[group('develop')]
page-picture:
    cargo build && scripts/page/run.sh screenshot.mjs

# The relay's page in headless Chromium; needs Node and npm
[group('check against other software')]
check-page:
    cargo build && scripts/page/run.sh

# Client libraries against the relay: nostr-tools, NDK, Nostrify, applesauce, nostr-fetch; then a private relay. Needs Node and npm. Browsers: `just check-clients chromium firefox`
[group('check against other software')]
check-clients *CLIENTS:
    cargo build && npm install --prefix scripts/clients --no-package-lock && node scripts/clients/run.mjs target/debug/zeolite-relay {{CLIENTS}}
    node scripts/clients/private-relay.test.mjs target/debug/zeolite-relay

# The mirror against up to six relays of other makers, of which it installs three; needs Node and Python. Only some: `just check-relays nostr-sdk restore`
[group('check against other software')]
check-relays *ARGS:
    cargo build && scripts/relays/run.sh target/debug {{ARGS}}

# The mirror against strfry; fails unless STRFRY_BIN is the absolute path of its program
[group('check against other software')]
check-strfry:
    cargo test --workspace --test strfry

# Cause each outage beside a real Prometheus, and check which alerts fire; needs `apt install prometheus`. Only some: `just check-alerts store_full`
[group('check against other software')]
check-alerts *SCENARIOS:
    promtool test rules scripts/deploy/monitoring/alerts.test.yml
    cargo build && python3 -B scripts/outages/check.py target/debug {{SCENARIOS}}

# The Autobahn test suite against the WebSocket codec; needs jq and wstest (`pip install autobahntestsuite`, Python 2.7)
[group('check against other software')]
autobahn CASES="*":
    cargo build -p zeolite-websocket --example echo && scripts/clients/autobahn.sh target/debug/examples/echo '{{CASES}}'

# Ten million signatures, good, mutated and crafted, against k256 one by one
[group('check against other software')]
differential-bip340:
    cargo run --release -p bip340-batch --example differential -- 10000000

# The tests with random seeds, each with N new ones: `just soak`, `just soak 20000 -p zeolite-store`. A failure prints how to replay it
[group('long tests')]
soak N="1000" *ARGS="--workspace":
    ZEOLITE_SEEDS={{N}} cargo test --no-fail-fast {{ARGS}}

# The whole relay through that many new lives of some months each, with all its features and with faults
[group('long tests')]
simulate-life LIVES="2000":
    cargo build --release && cargo run -p zeolite-testkit --example lives -- target/release/zeolite-relay {{LIVES}}

# The lives of these seeds again, with the build of the tests
[group('long tests')]
replay-life +SEEDS:
    cargo build && cargo run -p zeolite-testkit --example lives -- target/debug/zeolite-relay --seeds {{SEEDS}}

# Simulated power cuts and failing disks: ten cuts for each seed
[group('long tests')]
power-cuts SEEDS="1000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-store --test disk

# A rolling upgrade of three nodes under load, then that many kills of nodes and NATS servers; needs nats-server
[group('long tests')]
cluster-kills KILLS="300":
    CLUSTER_KILLS={{KILLS}} cargo test -p zeolite-cli --test cluster load::upgrades -- --nocapture

# bench-collect in a small world, with that many kills at random moments
[group('long tests')]
collect-kills KILLS="200": (bench-collect "5000" "--kills" KILLS)

# Mirrors against simulated upstreams that fail, lie and refuse, in that many random worlds
[group('long tests')]
simulate-mirror SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test --release -p zeolite-mirror --test simulation

# The collector against 5,000 simulated upstreams, of which 46 % are dead: events found, memory, sockets
[group('long tests')]
simulate-collect *ARGS: build-programs
    target/release/zeolite-bench simulate-collect {{ARGS}}

# Feeds against the naive store, in that many random worlds
[group('long tests')]
live-worlds SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-db --test db worlds

# Fuzz the batch verifier until it is stopped; needs cargo-fuzz (`cargo install cargo-fuzz`) and no other compiler
[group('long tests')]
fuzz-bip340:
    cd crates/bip340-batch && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none batch

# Fuzz what a message of a reconciliation can do until it is stopped; needs cargo-fuzz and no other compiler
[group('long tests')]
fuzz-reconcile:
    cd crates/reconcile && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none frames

# Search for events that cost the store much for each byte, until it is stopped; needs cargo-fuzz and no other compiler
[group('long tests')]
fuzz-costs:
    cd crates/store && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none costs

# Measure all that the documents quote, and write docs/benchmarks/README.md and the README's tables; about two hours, needs strfry. One section: `just figures --only apps`
[group('more benchmarks')]
figures *ARGS: build-programs
    target/release/zeolite-bench figures {{ARGS}}

# What changed between two results folders, beyond noise
[group('more benchmarks')]
bench-cmp OLD NEW: build-programs
    target/release/zeolite-bench cmp {{OLD}} {{NEW}}

# One part on its own: proto, compact, sha256, bip340, index, reconcile, deflate, frames, store, tree, live; or short, for all in their short form
[group('more benchmarks')]
bench-part NAME *ARGS:
    {{just_executable()}} bench-{{NAME}} {{ARGS}}

# bench-sync over a network link of 100 ms and 20 Mbit/s, with the bytes moved; about 10 minutes with strfry
[group('more benchmarks')]
bench-sync-slow *ARGS: build-programs
    target/release/zeolite-bench sync --round-trip-ms 100 --mbit-per-s 20 {{ARGS}}

# The collector: events found, bytes, time against strfry, a restart, its verdicts, 10 kills; about 5 minutes
[group('more benchmarks')]
bench-collect *ARGS: build-programs
    target/release/zeolite-bench collect {{ARGS}}

# Times of OK and delivery for clients, without and while the relay collects from 4 others; about a minute
[group('more benchmarks')]
bench-collect-clients *ARGS: build-programs
    target/release/zeolite-bench collect-clients {{ARGS}}

# A login and a join on private relays with 100 and 100,000 members, and the size of the signed list; about 2 minutes
[group('more benchmarks')]
bench-members *ARGS: build-programs
    target/release/zeolite-bench members {{ARGS}}

# Ten million events into a relay that may keep half of them, in 2 GB of memory: what grows with its age
[group('more benchmarks')]
bench-aging *ARGS: build-programs
    target/release/zeolite-bench aging {{ARGS}}

# Search in a million notes beside SQLite FTS5, and ingest with search on and off; needs python3
[group('more benchmarks')]
bench-search *ARGS: build-programs
    target/release/zeolite-bench run search ingest --engine-file bench-harness/more/zeolite-no-search.toml --engine zeolite,zeolite-no-search {{ARGS}}

# Time to the OK and to a subscriber on another node, with mirrors and with NATS; needs nats-server
[group('more benchmarks')]
bench-cluster: build-programs
    CLUSTER_EVENTS=2000 CLUSTER_PROGRAM="$PWD/target/release/zeolite-relay" cargo test -p zeolite-cli --test cluster load::corpus -- --nocapture

# A thousand clients at ten times their limits: what a refusal costs, and what others notice
[group('more benchmarks')]
bench-abuse: build-programs
    target/release/zeolite-bench run abuse --engine-file bench-harness/more/zeolite-limited.toml --engine zeolite-limited --scenario-file bench-harness/more/abuse.toml

# Broadcasts from light load to overload, beside a relay that shares no writes
[group('more benchmarks')]
bench-broadcast *ARGS: build-programs
    target/release/zeolite-bench run broadcast-sweep --scenario-file bench-harness/more/broadcast-sweep.toml --engine-file bench-harness/more/zeolite-never-wait.toml --engine zeolite,zeolite-never-wait {{ARGS}}

# Ingest and mirroring with and without the processor's SHA instructions
[group('more benchmarks')]
bench-no-sha *ARGS: build-programs
    target/release/zeolite-bench run ingest sync-auto --engine-file bench-harness/more/zeolite-no-sha.toml --engine zeolite,zeolite-no-sha {{ARGS}}

# Ingest with and without a policy program that accepts everything; needs python3
[group('more benchmarks')]
bench-plugin: build-programs
    target/release/zeolite-bench run ingest --engine-file bench-harness/more/zeolite-accept-all.toml --engine zeolite,zeolite-accept-all

# What the load generator itself can offer, to a relay that does nothing
[group('more benchmarks')]
bench-generator: build-programs
    target/release/zeolite-bench run fanout --engine-file bench-harness/more/null-server.toml --engine null-server,zeolite

# The Rust API of the library crates against a release; installs cargo-semver-checks if it is missing
[group('make a release')]
check-api RELEASE="8f24512":
    cargo semver-checks --version || cargo install --locked cargo-semver-checks
    CARGO_BUILD_BUILD_DIR="$PWD/target/semver-checks/build" cargo semver-checks --baseline-rev {{RELEASE}} --release-type minor --workspace {{ if RELEASE =~ "^(a30e3b8|22e9b1c|4d834a8)" { "--exclude zeolite-client" } else { "" } }} {{ if RELEASE =~ "^(a30e3b8|22e9b1c|4d834a8|76b645e)" { "--exclude zeolite-cpu" } else { "" } }} --exclude zeolite-cli --exclude zeolite-bench --exclude zeolite-loadgen --exclude zeolite-testkit

# Record for the tests what the programs of a release offer: `just freeze-release 22e9b1c target/release`
[group('make a release')]
freeze-release COMMIT PROGRAMS:
    cargo run -p zeolite-cli --example freeze-release -- {{COMMIT}} {{PROGRAMS}}

# Have a release write a store for the tests: `just freeze-store 8 target/release`
[group('make a release')]
freeze-store FORMAT PROGRAMS:
    cargo run -p zeolite-testkit --example freeze_store -- {{PROGRAMS}}/zeolite-relay crates/store/tests/released/format-{{FORMAT}}.tar.zst

# Used by other recipes
# ---------------------

# All programs. The first command reuses what `cargo run --release` has built, and the second as much as its features allow
[private]
build-programs:
    cargo build --release
    cargo build --release --workspace --bin zeolite-bench --bin zeolite-load

# Every benchmark in its short form
[private]
bench-short:
    cargo bench --workspace -- --short

# What an event costs to parse, hash, match and write
[private]
bench-proto:
    cargo bench -p zeolite-proto --bench proto

# The parser of events in the usual form, beside serde_json
[private]
bench-compact:
    cargo bench -p zeolite-proto --bench compact

# SHA-256 in vector lanes, beside ring
[private]
bench-sha256:
    ZEOLITE_CPU_FEATURES_OFF=sha cargo bench -p zeolite-proto --bench compact -- --sha256

# Signature verification in batches, beside libsecp256k1
[private]
bench-bip340:
    cargo bench -p bip340-batch

# The filter index beside a loop over all filters, 1k to 1M filters
[private]
bench-index:
    cargo bench -p zeolite-filter-index

# Reconciliation of 1M with 1M items, beside the negentropy crate
[private]
bench-reconcile:
    cargo bench -p zeolite-reconcile

# Size and time of compressed events, beside zlib-rs
[private]
bench-deflate:
    cargo bench -p zeolite-websocket --bench deflate

# WebSocket frames and the memory of an idle connection, beside fastwebsockets
[private]
bench-frames:
    cargo bench -p zeolite-websocket --bench frames

# The store with 1M events: append, size, reopen, look-ups, scans
[private]
bench-store:
    cargo bench -p zeolite-store

# Searches in LMDB's pages, beside LMDB's own
[private]
bench-tree:
    TREE_EVENTS=500000 cargo test --release -p zeolite-store --lib batches_find_every_event -- --nocapture

# What feeds cost; with the absolute path of a corpus, also over its events
[private]
bench-live CORPUS="":
    cargo bench -p zeolite-db -- {{CORPUS}}

# The queries of `just bench-live CORPUS` on nostr-lmdb
[private]
bench-live-nostr-lmdb CORPUS:
    cargo run --release --manifest-path crates/db/compare/Cargo.toml -- {{CORPUS}}

# Names that a release had
# ------------------------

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
