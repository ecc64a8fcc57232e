#!/usr/bin/env bash
# Runs clients of etcd against a server, one suite per client, and counts what passed. See README.md.
# usage: [INTEROP_ALL=1] [ETCD_BIN=path] [ETCDCTL_BIN=path] run.sh [go|kubernetes|python|python-upstream|etcd3gw|openapi|node|java|rust|object-store|patroni|minio|etcd|etcd-proxy|etcd-robustness ...]
set -uo pipefail
cd "$(dirname "$0")"
for candidate in ../target/release/etcd ../target/debug/etcd; do
  [ -n "${ETCD_BIN:-}" ] || { [ -x "$candidate" ] && ETCD_BIN=$candidate; }
done
[ -x "${ETCD_BIN:-}" ] || { echo "no server: build one, or name it in ETCD_BIN" >&2; exit 2; }
ETCD_BIN=$(realpath "$ETCD_BIN")
export COLUMNS=160 ETCD_BIN GOFLAGS="${GOFLAGS:-} -mod=mod" PYTHONDONTWRITEBYTECODE=1 PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python
cache=$PWD/.cache bad=0 etcd_source=https://raw.githubusercontent.com/etcd-io/etcd/v3.7.4
mkdir -p "$cache"
# shellcheck source=packaging/cache.sh
. ../packaging/cache.sh

# suite NAME TOOL PASS-PATTERN FAIL-PATTERN SKIP-PATTERN: runs the function run_NAME and prints one line.
suite() {
  local name=$1 log=$cache/$1.log code
  command -v "$2" >/dev/null || { echo "$name: skipped, there is no \`$2\` here"; [ -z "${CI:-}" ] || bad=1; return; }
  "run_${name//-/_}" >"$log" 2>&1
  code=$?
  local passed failed skipped
  passed=$(grep -cE "$3" "$log") failed=$(grep -cE "$4" "$log") skipped=$(grep -cE "$5" "$log")
  echo "$name: $passed passed, $failed failed, $skipped skipped"
  grep -E "$4|$5" "$log" | sed 's/^/  /'
  if [ "$code" -ne 0 ] || [ "$failed" -ne 0 ] || [ "$passed" -eq 0 ]; then
    bad=1
    echo "$name: FAILED (exit code $code); the end of $log:"
    tail -n 25 "$log" | sed 's/^/  | /'
  fi
}

# link_venv NAME KEY REQUIREMENT...: links $cache/NAME to a cached Python environment.
link_venv() {
  local entry
  entry=$(cached "interop-$1-$(digest <<<"$(python3 --version) $2")" python_environment "${@:3}") &&
    rm -rf "${cache:?}/$1" && ln -s "$entry" "$cache/$1"
}
venv() { link_venv venv "$(cat python/requirements.txt)" -r python/requirements.txt; }
sdist() {
  [ -d "$cache/etcd3-0.12.0" ] || { "$cache/venv/bin/pip" download -q --no-deps --no-binary :all: -d "$cache" etcd3==0.12.0 &&
    tar xzf "$cache/etcd3-0.12.0.tar.gz" -C "$cache"; }
}
gateway_venv() { link_venv gateway-venv "$(cat gateway/requirements.txt)" -r gateway/requirements.txt; }
etcd3gw_sdist() {
  [ -d "$cache/etcd3gw-2.8.0" ] || { "$cache/gateway-venv/bin/pip" download -q --no-deps --no-binary :all: -d "$cache" etcd3gw==2.8.0 &&
    tar xzf "$cache/etcd3gw-2.8.0.tar.gz" -C "$cache"; }
}
find_protoc() { command -v protoc || { venv >&2 && echo "$cache/venv/bin/protoc"; }; }

# Go prints the reason for skipping a test on the line before; join both.
run_go() { (cd go && go test -v -count=1 ./... | awk '/^--- SKIP/ { $0 = $0 last } { last = $0; print }'); }
# The table of Kubernetes' fields must be what its types say, and random objects must read as in kubectl. The types compile slowly
# with optimization.
run_kubernetes() (
  quick='-gcflags=k8s.io/...=-N -l -dwarf=false'
  export ETCDCTL_BIN=${ETCDCTL_BIN:-$(dirname "$ETCD_BIN")/etcdctl}
  cd kubernetes && diff /dev/null <(gofmt -l .) && go vet "$quick" ./... &&
    go run "$quick" ./fields | diff ../../crates/data/values/src/kubernetes/fields.txt - &&
    python3 ../gateway/with_server.py go test "$quick" -v -count=1 . -args -endpoint '{url}'
)
# etcd's own tests, except those in left_out.tsv. They need fixed ports and half an hour, so they run only when named. A server that
# was built with the feature `failpoints` can do more of them. Those in stopped_members.txt open the data of a stopped member.
run_etcd() {
  local bin data=$cache/etcds-data code=0
  bin=$(with_last_release) && mkdir -p "$data" && cp etcd/etcd_with_etcds_data.sh "$data/etcd" && ln -sf "$ETCD_BIN" "$data/member" &&
    ln -sf "$bin"/{etcdctl,etcdutl,etcd-last-release} "$data" || return
  etcd_tests e2e "$bin" || code=1
  etcd_tests e2e "$data" -run "$(paste -sd '|' etcd/stopped_members.txt)" || code=1
  return $code
}

# etcd's robustness suite: ROUNDS times each of its scenarios, on a server with failpoints.
run_etcd_robustness() {
  local bin
  bin=$(with_last_release) && rm -f "$bin/etcd-last-release" && (cd etcd && RESULTS_DIR=$cache/robustness go test -v -count="${ROUNDS:-1}" \
    -timeout 0 go.etcd.io/etcd/tests/v3/robustness -args -bin-dir "$bin")
}

# Our programs beside etcd's last release, which tests of mixed clusters and of upgrades use.
with_last_release() {
  local dir=$cache/last-release version=v3.6.17
  mkdir -p "$dir" && ln -sf "$ETCD_BIN" "$(dirname "$ETCD_BIN")"/{etcdctl,etcdutl} "$dir" || return
  [ -x "$cache/etcd-$version" ] || (mkdir -p "$cache/module" && cd "$cache/module" && { [ -f go.mod ] || go mod init last; } &&
    go get "go.etcd.io/etcd/server/v3@$version" && go build -o "$cache/etcd-$version" go.etcd.io/etcd/server/v3) >&2 || return
  ln -sf "$cache/etcd-$version" "$dir/etcd-last-release" && echo "$dir"
}

# The same through `etcd grpc-proxy`. With MEMBER_BIN the members are that program. `etcdutl`, which reads their data, is the one
# beside it; proxy and `etcdctl` are ours.
run_etcd_proxy() {
  local dir
  dir=$(dirname "$ETCD_BIN")
  if [ -n "${MEMBER_BIN:-}" ]; then
    mkdir -p "$cache/behind" && ln -sf "$dir/etcdctl" "$(dirname "$(realpath "$MEMBER_BIN")")/etcdutl" "$cache/behind/" || return
    printf '#!/bin/sh\n[ "$1" = grpc-proxy ] && exec "%s" "$@"\nexec "%s" "$@"\n' "$ETCD_BIN" "$(realpath "$MEMBER_BIN")" >"$cache/behind/etcd"
    chmod +x "$cache/behind/etcd" && dir=$cache/behind
  fi
  etcd_tests 'e2e cluster_proxy' "$dir"
}

# etcd_tests TAGS PROGRAMS [-run PATTERN]
etcd_tests() {
  local left_out
  left_out=$(cut -f 1 etcd/left_out.tsv | paste -sd '|')
  [ $# -gt 2 ] || left_out="$(paste -sd '|' etcd/stopped_members.txt)|$left_out"
  # Some tests leave data beside their source, which may be of another server, and one reads a file that is in no module. etcdctl
  # warns of variables that it does not know.
  (unset "${!ETCDCTL_@}" && cd etcd && dir=$(go list -f '{{.Dir}}' go.etcd.io/etcd/tests/v3/e2e) && rm -rf "$dir"/*.etcd &&
    sample=$dir/../../etcd.conf.yml.sample && { [ -f "$sample" ] || curl -fsSo "$sample" "$etcd_source/etcd.conf.yml.sample" ||
      { echo "no $sample: TestEtcdExampleConfig is skipped" && left_out="^TestEtcdExampleConfig$|$left_out"; }; } &&
    go test -tags "$1" -v -count=1 -p 1 -timeout 30m -skip "$left_out" "${@:3}" \
    go.etcd.io/etcd/tests/v3/common go.etcd.io/etcd/tests/v3/e2e -args -bin-dir "$2")
}
run_python() { venv && (cd python && "$cache/venv/bin/python" -m pytest -p no:cacheprovider $pytest); }
run_python_upstream() { venv && sdist && (cd "$cache/etcd3-0.12.0" && PYTHONPATH=$OLDPWD/python "$cache/venv/bin/python" -m pytest -p upstream $pytest tests); }
run_node() { (cd node && npm ci --silent && npm test --silent); }
# Maven prints escape sequences even without colours.
run_java() { (cd java && mvn -q -B test 2>&1 | sed $'s/\e\\[[0-9;]*m//g'); }
run_rust() { local protoc; protoc=$(find_protoc) && (cd rust && PROTOC=$protoc cargo test --locked -- ${INTEROP_ALL:+--include-ignored}); }
run_etcd3gw() { gateway_venv && etcd3gw_sdist && (cd "$cache/etcd3gw-2.8.0" && python3 "$OLDPWD/gateway/with_server.py" "$cache/gateway-venv/bin/python" -m pytest $pytest etcd3gw/tests); }
# Excluded: streams, which do not end; locks and campaigns, which may wait forever; new members, without which there would be no quorum.
run_openapi() {
  gateway_venv && (cd gateway && SCHEMATHESIS_HOOKS=checks PYTHONPATH=. python3 with_server.py "$cache/gateway-venv/bin/st" run '{url}/openapi.json' \
    --url '{url}' --phases coverage,fuzzing --max-examples 20 --generation-deterministic --request-timeout 60 --no-color \
    --exclude-path-regex '/(watch|keepalive|snapshot|observe|lock|campaign|add|promote)$' \
    -c status_code_conformance,content_type_conformance,response_schema_conformance,no_failure,errors_have_code_and_message)
}

# The continuous backup to an object store on this machine, and back after all disks are lost.
run_object_store() {
  local port server code moto='moto[s3]==5.2.7'
  link_venv moto "$moto" "$moto" flask flask-cors || return
  port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
  "$cache/moto/bin/moto_server" -H 127.0.0.1 -p "$port" &
  server=$!
  curl -fsS --retry 50 --retry-connrefused --retry-delay 1 -X PUT "http://127.0.0.1:$port/backups" &&
    (cd .. && AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_REGION=us-east-1 AWS_ENDPOINT=http://127.0.0.1:$port \
      BACKUP_URL=s3://backups/cluster cargo test-system comes_back_from_its_backup)
  code=$?
  kill "$server"
  return $code
}

# All disks lost ROUNDS times, with the backup in MinIO, which checks signatures and fails in between.
run_minio() {
  local port server code
  [ -x "$cache/minio/bin/minio" ] || micromamba create -y -q -p "$cache/minio" -c conda-forge minio-server || return
  port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
  export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=tester-secret AWS_REGION=us-east-1 AWS_ENDPOINT_URL=http://127.0.0.1:$port
  rm -rf "$cache/minio-data"
  MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off \
    "$cache/minio/bin/minio" server --address "127.0.0.1:$port" --console-address 127.0.0.1:0 "$cache/minio-data" &
  server=$!
  curl -fsS --retry 50 --retry-connrefused --retry-delay 1 --aws-sigv4 aws:amz:us-east-1:s3 \
    --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -X PUT "$AWS_ENDPOINT_URL/backups" &&
    (cd .. && BACKUP_URL='s3://backups/~ops/für uns' cargo test-system disasters:: -- --show-output)
  code=$?
  kill "$server"
  return $code
}

run_patroni() { patroni/run.sh "$cache/patroni"; }

pytest='-q -rap --no-fold-skipped' # Prints one line for each test at the end.
if [ $# = 0 ]; then
  # Two at a time, since they wait much. Suites that share Python's packages run one after the other.
  ./run.sh java etcd3gw openapi node kubernetes >"$cache/second-half.log" 2>&1 &
  ./run.sh go python python-upstream rust object-store || bad=1
  wait $! || bad=1
  cat "$cache/second-half.log"
  exit $bad
fi
for name in "$@"; do
  case $name in
    go | kubernetes | etcd | etcd-proxy | etcd-robustness) suite "$name" go '^--- PASS' '^--- FAIL' '^--- SKIP' ;;
    openapi) suite openapi python3 ' [0-9]+ generated' '(❌.*: [0-9]+$|, [0-9]+ found)' '^ *Skipped' ;;
    python | python-upstream | etcd3gw) suite "$name" python3 '^PASSED ' '^(FAILED|ERROR) ' '^SKIPPED ' ;;
    node) suite node npm '^ok [^#]*$' '^not ok ' '^ok .*# SKIP' ;;
    java) suite java mvn '^PASSED ' '^FAILED ' '^SKIPPED ' ;;
    rust | object-store) suite "$name" cargo '^test .* \.\.\. ok' '^test .* \.\.\. FAILED' '^test .* \.\.\. ignored' ;;
    patroni) suite patroni apt-get '^PASSED ' '^FAILED ' '^SKIPPED ' ;;
    minio) suite minio micromamba '^test .* \.\.\. ok' '^test .* \.\.\. FAILED' '^test .* \.\.\. ignored' ;;
    *) echo "unknown suite: $name" >&2; exit 2 ;;
  esac
done
exit $bad
