# shellcheck shell=bash
# Steps, skips and installations, for the scripts of the gate. They read it from the repository's root.

tools=$PWD/target/tools

step() {
  printf '\n== %s (%s)\n' "$*" "$(date +%T)"
  "$@"
}

# skip NAME REASON: reports a check that cannot run, as `zeolite_testkit::skip` does.
skip() {
  echo "SKIPPED: $1: $2" | tee -a "${TEST_SKIPS_FILE:-/dev/null}" >&2
}

# A skip for missing CPU instructions is allowed, since nothing can be installed to avoid it.
forbid_skips_in_ci() {
  if [ -n "${CI:-}" ] && grep -qv ': the processor lacks ' "$TEST_SKIPS_FILE"; then
    echo "CI is set, so no check may be skipped" >&2
    exit 1
  fi
}

# Runs a command that skips by printing the reason and ending with code 77.
may_skip() {
  local output=target/last-step.log code=0
  "$@" | tee "$output" || code=$?
  if [ "$code" = 77 ]; then
    skip "$1" "$(tail -n 1 "$output")"
  else
    return "$code"
  fi
}

# Ends this script with the list of all skips, also if it fails. A script that it calls adds to the list.
list_skips_at_exit() {
  [ -z "${TEST_SKIPS_FILE:-}" ] || return 0
  mkdir -p target
  TEST_SKIPS_FILE=$(mktemp "$PWD/target/skips.XXXXXX")
  export TEST_SKIPS_FILE
  trap 'list_skips $?' EXIT
}

list_skips() {
  printf '\n== skips\n'
  if [ -s "$TEST_SKIPS_FILE" ]; then
    sort -u "$TEST_SKIPS_FILE"
  else
    echo "Nothing was skipped."
  fi
  rm -f "$TEST_SKIPS_FILE"
  [ "$1" = 0 ] || echo "FAILED with exit code $1: the checks after the failure did not run."
}

# has_component COMMAND COMPONENT: whether Cargo has the command. Only CI may change the toolchain.
has_component() {
  cargo "$1" --version >/dev/null 2>&1 && return
  if [ -n "${CI:-}" ] && rustup component add "$2"; then
    return 0
  fi
  skip "cargo $1" "it is not installed: rustup component add $2"
  return 1
}

# Installs a Debian package on the system, which only CI may do.
install_in_ci() {
  [ -n "${CI:-}" ] && command -v apt-get >/dev/null || return 1
  echo "installing $1"
  apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends "$1" >/dev/null
}

# ESLint needs this version.
has_node() {
  command -v npm >/dev/null && node -e '
    const [major, minor] = process.versions.node.split(".").map(Number)
    process.exit(major > 20 || (major === 20 && minor >= 19) ? 0 : 1)'
}

# install_npm FROM TO: installs the packages of FROM/package.json in TO/node_modules, by its lock file if it has one.
install_npm() {
  local stamp=$2/node_modules/installed
  cat "$1"/package*.json | cmp -s - "$stamp" && return
  mkdir -p "$2" && cp "$1"/package*.json "$2" &&
    npm install --prefix "$2" --cache "$tools/npm-cache" --ignore-scripts --loglevel error \
      --no-audit --no-fund --no-update-notifier &&
    cat "$1"/package*.json >"$stamp"
}

# install_pip REQUIREMENTS TO [FLAGS]: installs the wheels that the file names in the folder TO, for PYTHONPATH.
install_pip() {
  cmp -s "$1" "$2/installed.txt" && return
  rm -rf "$2"
  python3 -m pip install --quiet --disable-pip-version-check --no-cache-dir --no-compile --only-binary :all: \
    --target "$2" --requirement "$1" "${@:3}" &&
    cp "$1" "$2/installed.txt"
}
