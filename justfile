# The quick tier, formatting, lints and API documentation.
check:
    .ci/run checks

# Builds archives, packages, the container image and the chart in target/packages; `just release amd64` for one processor.
release *ARCH:
    packaging/release.sh {{ARCH}}

# Pushes the image and the chart of `just release` to a registry.
push *ARGS:
    packaging/push.sh {{ARGS}}

# The quick tier of all crates, or of one: `just test -p retcd-storage`.
test *ARGS="--workspace":
    cargo test --locked {{ARGS}}

# Both tiers.
test-all: test
    testing/system/run.sh

# Runs clients in other languages against a release build. interop/README.md lists what they need.
interop:
    interop/run.sh

# Checks and builds the console's pages, and tests them in Chromium against a release build. Needs Node.js 26.
console:
    cd crates/transport/console/web && npm ci && npm run check && npm test && npm run build
    cargo build --release --locked --bin etcd
    cd crates/transport/console/web && npm run test:browser

# Runs a member on localhost:2379.
run *ARGS:
    cargo run --release --locked --bin etcd -- {{ARGS}}

# Runs the three members of the Procfile; Ctrl-C stops them. docs/start/local-cluster.md is a tour.
cluster:
    cargo build --release --locked --bin etcd --bin etcdctl
    if command -v goreman >/dev/null; then exec goreman start; fi; \
    pids=; trap 'kill $pids 2>/dev/null; wait' EXIT; trap exit INT TERM; \
    for member in etcd1 etcd2 etcd3; do sh -c "$(sed -n "s/^$member: //p" Procfile)" & pids="$pids $!"; done; wait

# Runs the load generator. `just bench compare --help` explains how to compare two servers.
bench *ARGS:
    cargo run --profile dist --locked --bin etcd-bench -- {{ARGS}}

# Measures the CPU time per call of the client library and of another one. Needs `protoc`.
client-cost:
    cargo build --profile dist --locked --bin etcd
    cd interop/client-cost && cargo build --release --locked
    dir=$(mktemp -d); \
    target/dist/etcd --data-dir "$dir" --log-level error & server=$!; \
    sleep 1; interop/client-cost/target/release/client-cost 127.0.0.1:2379; \
    kill $server; wait $server; rm -r "$dir"

# Tests the client library and the gRPC proxy during faults: `just applications run --minutes 10`.
applications *ARGS:
    cargo build --release --locked --bins
    target/release/etcd-applications {{ARGS}}

# Compares retcd with etcd under the same faults: `just twins run --minutes 30`.
twins *ARGS:
    cargo build --release --locked --bins
    programs=$(interop/programs.sh all) && eval "$programs" && target/release/etcd-twins {{ARGS}}

# Tests whole lifetimes of clusters against a release build: `just lifecycle run --for 10m`. docs/internals/lifecycle.md is the manual.
lifecycle *ARGS:
    cargo build --release --locked --bins
    programs=$(interop/programs.sh all) && eval "$programs" && target/release/etcd-lifecycle {{ARGS}}

# Runs one simulated cluster and prints its trace.
sim SEED:
    SIM_SEED={{SEED}} cargo test-system clusters_survive -- --nocapture

# Runs for hours: many simulated clusters, deliberate bugs that they must find, etcd's model of Raft, longer faults, etcd's robustness suite.
prove SEEDS="100000" ROUNDS="25" TRACES="10000":
    SIM_SEEDS={{SEEDS}} cargo test-system --profile simulation simulation::seeds:: -- --nocapture
    SIM_MUTANT_SEEDS=10000 cargo test-system --profile simulation simulation::mutants:: -- --nocapture
    MODEL_TRACES={{TRACES}} cargo test-system --profile simulation simulation::model:: -- --nocapture
    SEEDS=10000 cargo test --profile simulation -p retcd-backup --lib simulation::world::restores
    for bounds in testing/sim/model/Small*.cfg; do testing/sim/model/tlc.sh Small -workers auto -config $(basename $bounds) || exit; done
    FAULT_SECONDS=60 cargo test-system faults:: -- --nocapture
    cargo build --locked --bin etcd --bin etcdctl --bin etcdutl --features retcd-etcd/failpoints
    ETCD_BIN=$PWD/target/debug/etcd ROUNDS={{ROUNDS}} interop/run.sh etcd-robustness
