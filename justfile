# One plain command a recipe: everything here also works without `just`.

# Start the relay on ws://127.0.0.1:7447 with its store in ./zeolite-data
serve:
    cargo run --release

# Three nodes on this machine, behind HAProxy if it is installed; `just cluster nats` adds three NATS servers
cluster *ARGS:
    cargo build --release && scripts/cluster/local.sh {{ARGS}}

# The Rust tests, and then a list of those that were skipped
test *ARGS:
    .ci/test.sh {{ARGS}}

# Unit tests, and those of the protocol and the database; under a minute when built
test-quick:
    cargo test --workspace --lib --test proto --test session --test db

# The tests with random seeds, each with N new ones: `just soak`, `just soak 20000 -p zeolite-store`. A failure prints how to replay it
soak N="1000" *ARGS="--workspace":
    ZEOLITE_SEEDS={{N}} cargo test --no-fail-fast {{ARGS}}

# Simulated power cuts and failing disks: ten cuts for each seed
power-cuts SEEDS="1000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-store --test disk

# A rolling upgrade of three nodes under load, then that many kills of nodes and NATS servers; needs nats-server
cluster-kills KILLS="300":
    CLUSTER_KILLS={{KILLS}} cargo test -p zeolite-cli --test cluster load::upgrades -- --nocapture

# What CI runs: format, linters, packages, clippy, docs, tests
ci:
    bash .ci/run

# The format of Rust, and the linters and type checkers for JavaScript, Python and shell
lint:
    .ci/lint.sh

# Archives and Debian packages in target/dist: `just release`, `just release amd64 arm64`; see docs/install.md
release *ARCHS:
    scripts/deploy/release.sh {{ARCHS}}

# A Python wheel and an npm package that carry the relay, in target/dist; needs Python
packages:
    cargo build --release --locked && scripts/packages/build.py

# The Rust API of the library crates against a release; installs cargo-semver-checks if it is missing
check-api RELEASE="4d834a8":
    cargo semver-checks --version || cargo install --locked cargo-semver-checks
    CARGO_BUILD_BUILD_DIR="$PWD/target/semver-checks/build" cargo semver-checks --baseline-rev {{RELEASE}} --release-type minor --workspace --exclude zeolite-client --exclude zeolite-cli --exclude zeolite-bench --exclude zeolite-loadgen --exclude zeolite-testkit

# Record for the tests what the programs of a release offer: `just freeze-release 22e9b1c target/release`
freeze-release COMMIT PROGRAMS:
    cargo run -p zeolite-cli --example freeze-release -- {{COMMIT}} {{PROGRAMS}}

# Have a release write a store for the tests: `just freeze-store 8 target/release`
freeze-store FORMAT PROGRAMS:
    cargo run -p zeolite-testkit --example freeze_store -- {{PROGRAMS}}/zeolite-relay crates/store/tests/released/format-{{FORMAT}}.tar.zst

# Relays against each other
# ------------------------
# strfry takes part when it is on PATH or in STRFRY_BIN.
# Each recipe prints a table and writes results/DATE/report.md. `just bench --help` has the rest.

# zeolite and strfry mirror 100,000 events, in all pairs, by NIP-77 and by pages, under 3 minutes; `just bench-sync 1000000` for a million
bench-sync *ARGS: build-programs
    target/release/zeolite-bench sync {{ARGS}}

# The same over a line of 100 ms and 20 Mbit/s, with the bytes moved; about 10 minutes with strfry
bench-sync-slow *ARGS: build-programs
    target/release/zeolite-bench sync --round-trip-ms 100 --mbit-per-s 20 {{ARGS}}

# Times of OK and delivery for clients, without and while the relay collects from 4 others; about a minute
bench-collect-clients *ARGS: build-programs
    target/release/zeolite-bench collect-clients {{ARGS}}

# The collector against 20 relays: events found, bytes, time against strfry, a restart, 10 kills; about 4 minutes
bench-collect *ARGS: build-programs
    target/release/zeolite-bench collect {{ARGS}}

# The same in a small world, with that many kills of the collector at random moments
collect-kills KILLS="200": (bench-collect "5000" "--kills" KILLS)

# The collector against 5,000 simulated upstreams, of which 46 % are dead: events found, memory, sockets
simulate-collect *ARGS: build-programs
    target/release/zeolite-bench simulate-collect {{ARGS}}

# A login and a join on private relays with 100 and 100,000 members, and the size of the signed list; about 2 minutes
bench-members *ARGS: build-programs
    target/release/zeolite-bench members {{ARGS}}

# Everything small, under 10 minutes; or one set in full: `just bench fanout`
bench *ARGS: build-programs
    target/release/zeolite-bench run {{ARGS}}

# Measure all that the documents quote, and write docs/benchmarks/README.md and the README's tables; about 45 minutes, needs strfry
figures *ARGS: build-programs
    target/release/zeolite-bench figures {{ARGS}}

# What changed between two results folders, beyond noise
bench-cmp OLD NEW: build-programs
    target/release/zeolite-bench cmp {{OLD}} {{NEW}}

# A thousand clients at ten times their limits: what a refusal costs, and what others notice
bench-abuse: build-programs
    target/release/zeolite-bench run abuse --engine-file bench-harness/more/zeolite-limited.toml --engine zeolite-limited --scenario-file bench-harness/more/abuse.toml

# Broadcasts from light load to overload, beside a relay that shares no writes
bench-broadcast *ARGS: build-programs
    target/release/zeolite-bench run broadcast-sweep --scenario-file bench-harness/more/broadcast-sweep.toml --engine-file bench-harness/more/zeolite-never-wait.toml --engine zeolite,zeolite-never-wait {{ARGS}}

# What the load generator itself can offer, to a relay that does nothing
bench-generator: build-programs
    target/release/zeolite-bench run fanout --engine-file bench-harness/more/null-server.toml --engine null-server,zeolite

# Ingest with and without a policy program that accepts everything; needs python3
bench-plugin: build-programs
    target/release/zeolite-bench run ingest --engine-file bench-harness/more/zeolite-accept-all.toml --engine zeolite,zeolite-accept-all

# Search in a million notes beside SQLite FTS5, and ingest with search on and off; needs python3
bench-search *ARGS: build-programs
    target/release/zeolite-bench run search ingest --engine-file bench-harness/more/zeolite-no-search.toml --engine zeolite,zeolite-no-search {{ARGS}}

# All programs. The first command reuses what `cargo run --release` has built, and the second as much as its features allow
build-programs:
    cargo build --release
    cargo build --release --workspace --bin zeolite-bench --bin zeolite-load

# Parts on their own
# ------------------

# Every benchmark in its short form
bench-short:
    cargo bench --workspace -- --short

# What an event costs to parse, hash, match and write
bench-proto:
    cargo bench -p zeolite-proto --bench proto

# The parser of events in the usual form, beside serde_json
bench-compact:
    cargo bench -p zeolite-proto --bench compact

# Signature verification in batches, beside libsecp256k1
bench-bip340:
    cargo bench -p bip340-batch

# Ten million signatures, good, mutated and crafted, against k256 one by one
differential-bip340:
    cargo run --release -p bip340-batch --example differential -- 10000000

# Fuzz the batch verifier until it is stopped; needs cargo-fuzz (`cargo install cargo-fuzz`) and no other compiler
fuzz-bip340:
    cd crates/bip340-batch && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none batch

# The filter index beside a loop over all filters, 1k to 1M filters
bench-index:
    cargo bench -p zeolite-filter-index

# Reconciliation of 1M with 1M items, beside the negentropy crate
bench-reconcile:
    cargo bench -p zeolite-reconcile

# Fuzz what a message of a reconciliation can do until it is stopped; needs cargo-fuzz and no other compiler
fuzz-reconcile:
    cd crates/reconcile && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none frames

# Search for events that cost the store much for each byte, until it is stopped; needs cargo-fuzz and no other compiler
fuzz-costs:
    cd crates/store && RUSTC_BOOTSTRAP=1 cargo fuzz run --sanitizer none costs

# Mirrors against simulated upstreams that fail, lie and refuse, in that many random worlds
simulate-mirror SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test --release -p zeolite-mirror --test simulation

# Size and time of compressed events, beside zlib-rs
bench-deflate:
    cargo bench -p zeolite-websocket --bench deflate

# WebSocket frames and the memory of an idle connection, beside fastwebsockets
bench-frames:
    cargo bench -p zeolite-websocket --bench frames

# The Autobahn test suite against the WebSocket codec; needs jq and wstest (`pip install autobahntestsuite`, Python 2.7)
autobahn CASES="*":
    cargo build -p zeolite-websocket --example echo && scripts/clients/autobahn.sh target/debug/examples/echo '{{CASES}}'

# The store with 1M events: append, size, reopen, look-ups, scans
bench-store:
    cargo bench -p zeolite-store

# Searches in LMDB's pages, beside LMDB's own
bench-tree:
    TREE_EVENTS=500000 cargo test --release -p zeolite-store --lib batches_find_every_event -- --nocapture

# Time to the OK and to a subscriber on another node, with mirrors and with NATS; needs nats-server
bench-cluster: build-programs
    CLUSTER_EVENTS=2000 CLUSTER_PROGRAM="$PWD/target/release/zeolite-relay" cargo test -p zeolite-cli --test cluster load::corpus -- --nocapture

# What feeds cost; with the absolute path of a corpus, also over its events
bench-live CORPUS="":
    cargo bench -p zeolite-db -- {{CORPUS}}

# The queries of `just bench-live CORPUS` on nostr-lmdb
bench-live-nostr-lmdb CORPUS:
    cargo run --release --manifest-path crates/db/compare/Cargo.toml -- {{CORPUS}}

# Feeds against the naive store, in that many random worlds
live-worlds SEEDS="10000":
    ZEOLITE_SEEDS={{SEEDS}} cargo test -p zeolite-db --test db worlds

# The relay's page in headless Chromium; needs Node and npm
check-page:
    cargo build && scripts/page/run.sh

# The mirror against strfry; fails unless STRFRY_BIN is the absolute path of its program
check-strfry:
    cargo test --workspace --test strfry

# Take docs/page.png again, in two minutes; needs Node, Chromium, pngquant and the font Inter
page-picture:
    cargo build && scripts/page/run.sh screenshot.mjs

# Bundle the third-party code that the page loads for remote signers and QR codes; needs Node and npm
page-library:
    scripts/page/library/build.sh

# Client libraries against the relay: nostr-tools, NDK, Nostrify, applesauce, nostr-fetch; then a private relay. Needs Node and npm. Browsers: `just check-clients chromium firefox`
check-clients *CLIENTS:
    cargo build && npm install --prefix scripts/clients --no-package-lock && node scripts/clients/run.mjs target/debug/zeolite-relay {{CLIENTS}}
    node scripts/clients/private-relay.test.mjs target/debug/zeolite-relay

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
