#!/usr/bin/env bash
# Builds the wheel and the npm packages, installs them from their files without Rust on PATH, and runs
# the examples of docs/testing.md. All that it installs is in target/packages-check.
#
#   scripts/packages/check.sh [PROGRAMS_DIR]      default: target/release
#
# The exit code is 77 if Python or Node is missing.
set -euo pipefail

root=$(cd "$(dirname "$0")/../.." && pwd -P)
here=$root/scripts/packages
work=$root/target/packages-check
programs=${1:-$root/target/release}

skip() { echo "the packages are not checked: $1"; exit 77; }
fail() { echo "check.sh: $1" >&2; exit 1; }

python3 -c 'import ensurepip, tomllib, venv' 2>/dev/null || skip "Python 3.11 or newer with venv is not installed"
node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' 2>/dev/null || skip "Node 20 or newer is not installed"
command -v npx >/dev/null || skip "npm is not installed"

# The caches stay from run to run.
export PIP_CACHE_DIR=$work/cache/pip npm_config_cache=$work/cache/npm PYTHONDONTWRITEBYTECODE=1
export npm_config_update_notifier=false TMPDIR=$work/run/tmp
run=$work/run
rm -rf "$run"
mkdir -p "$TMPDIR" "$run/path"
cp -R "$here/examples/pytest" "$here/examples/vitest" "$run"

python3 "$here/build.py" "$programs" --out "$run/dist"
python3 -m venv "$run/venv"

# From here on PATH has only these tools, and so no Rust.
ln -s "$(node -p process.execPath)" "$run/path/node"
for tool in npm npx sh env grep mkfifo ps sleep; do
  path=$(command -v "$tool") || fail "$tool is missing; install it"
  ln -s "$path" "$run/path/$tool"
done
export PATH=$run/path

# Every relay has this folder in its command line.
is_clean() {
  local processes
  processes=$(ps -A -ww -o args=)
  ! grep -F -- "$run" <<<"$processes" | grep -e --temporary >/dev/null &&
    ! compgen -G "$TMPDIR/zeolite-temporary-*" >/dev/null
}

check_notices() {
  grep -q 'OpenLDAP Public License' "$1/THIRD-PARTY-NOTICES.txt" || fail "$1 lacks the licence of LMDB"
}

check_wheel() {
  cd "$run/pytest"
  local pip=("$run/venv/bin/pip" --quiet --disable-pip-version-check)
  "${pip[@]}" install --no-index "$run"/dist/*.whl
  "${pip[@]}" install --no-compile --requirement requirements.txt
  local version
  read -r _ version _ < <("$run/venv/bin/zeolite-relay" --version)
  [ -f "$run/dist/zeolite-relay-$version.tgz" ] || fail "the program is $version, unlike Cargo.toml; build it again"
  check_notices "$run"/venv/lib/*/site-packages/zeolite_relay-*/licenses
  "$run/venv/bin/pytest" --quiet --rootdir . -p no:cacheprovider
  "$run/venv/bin/pytest" --quiet -p no:cacheprovider "$here/test_build.py"
  is_clean || fail "pytest left a relay or its store"
}

check_npm_package() {
  cd "$run/vitest"
  npm install --save-dev --no-package-lock --ignore-scripts --prefer-offline --no-audit --no-fund "$run"/dist/*.tgz
  check_notices node_modules/zeolite-relay-*-*
  # `--no` keeps npx from asking the registry for a package that is not installed.
  npx --no -- vitest run --testTimeout 60000
  is_clean || fail "vitest left a relay or its store"
}

check_npx() {
  local code=0 copies=0 url
  npx --no -- zeolite-relay --temporary --db real 2>/dev/null || code=$?
  [ "$code" = 2 ] || fail "npx ended with $code instead of the program's exit code 2"

  mkfifo "$run/url"
  npx --no -- zeolite-relay --temporary --seed "$run/pytest/seed.jsonl" >"$run/url" &
  local npx=$!
  read -r url <"$run/url" || true
  local mirror failed=
  for mirror in "$run/venv/bin/zeolite-mirror" node_modules/.bin/zeolite-mirror; do
    "$mirror" --from "$url" --db "$run/copy-$copies" --once --json | grep '"stored":1,.*"success":true' >/dev/null ||
      failed=$mirror
    copies=$((copies + 1))
  done
  kill "$npx" || fail "npx did not start the relay"
  wait "$npx" || true
  [[ $url == ws://127.0.0.1:* ]] || fail "npx printed '$url' instead of a URL"
  [ -z "$failed" ] || fail "$failed has not copied the relay"
  # npx may end before the relay does.
  local deadline=$((SECONDS + 60))
  until is_clean; do
    ((SECONDS < deadline)) || fail "npx left a relay or its store"
    sleep 0.1
  done
}

check_wheel
check_npm_package
check_npx
echo "the wheel and the npm packages work"
