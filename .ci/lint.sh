#!/usr/bin/env bash
# Checks the format of Rust, and lints every JavaScript, Python and shell file that Git does not
# ignore, except those in lint/exempt.txt and the page's generated library, which is built again and compared.
# Files other than tests also get their types checked.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh
list_skips_at_exit

SHELLCHECK_VERSION=0.11.0
EXEMPT=.ci/lint/exempt.txt
GENERATED=crates/relay/templates/vendor

failed=()

# Goes on after a failure, so that one run shows the findings of all tools.
run() {
  echo "-- $1"
  "${@:2}" || failed+=("$1")
}

# Sets `language` by the file's extension or its first line.
find_language() {
  local first=
  language=
  case $1 in
    *.js | *.mjs | *.cjs) language=javascript ;;
    *.py | *.pyi) language=python ;;
    *.sh | *.bash) language=shell ;;
    *)
      LC_ALL=C read -r -n 200 first <"$1" || true
      case "$first " in
        '#!'*[/\ ]node\ *) language=javascript ;;
        '#!'*[/\ ]python*) language=python ;;
        '#!'*[/\ ]sh\ * | '#!'*[/\ ][bd]ash\ *) language=shell ;;
      esac
      ;;
  esac
}

is_test() {
  case /$1 in
    *.test.* | */test_*.py | */conftest.py | */tests/* | /scripts/packages/examples/*) return 0 ;;
    *) return 1 ;;
  esac
}

# Fills the arrays `javascript`, `python`, `shell` and `exempt`, and `types` with the files that tsc also reads.
find_files() {
  javascript=() python=() shell=() exempt=() types=()
  local file
  git ls-files -z --cached --others --exclude-standard >"$tools/files"
  while IFS= read -r -d '' file; do
    [ -f "$file" ] || continue
    [ "${file%/*}" != "$GENERATED" ] || continue
    case $file in
      *.d.ts | package.json | */package.json) types+=("$file") ;;
    esac
    find_language "$file"
    [ -n "$language" ] || continue
    if grep -qxF -- "$file" "$EXEMPT"; then
      exempt+=("$file")
      continue
    fi
    case $language in
      javascript) javascript+=("$file") ;;
      python) python+=("$file") ;;
      shell) shell+=("$file") ;;
    esac
  done <"$tools/files"
}

no_exemption_is_stale() {
  local stale
  stale=$(comm -23 <(grep -v '^#' "$EXEMPT" | sort -u) <(printf '%s\n' "${exempt[@]}" | sort -u))
  [ -z "$stale" ] && return
  printf '%s\n' "Remove these from $EXEMPT; there are no such scripts:" "$stale" >&2
  return 1
}

lint_rust() {
  has_component fmt rustfmt || return 0
  run rustfmt cargo fmt --all --check
  local manifest
  # These crates are outside the workspace.
  for manifest in crates/*/*/Cargo.toml; do
    run "rustfmt $manifest" cargo fmt --manifest-path "$manifest" --check
  done
}

# The C files are test support that runs only on Linux.
lint_c() {
  [ "$(uname)" = Linux ] || return 0
  run "cc -Wall" cc -fsyntax-only -Wall -Wextra -Werror -DCORES=1 .ci/cores.c crates/testkit/src/life/*.c
}

install_shellcheck() {
  local prefix=$tools/shellcheck-$SHELLCHECK_VERSION
  PATH=$prefix/bin:$PATH
  if [ ! -x "$prefix/bin/shellcheck" ] && command -v micromamba >/dev/null; then
    # It keeps its caches and a list of environments in the home directory.
    local home=$tools/mamba
    mkdir -p "$home"
    [ ! -f ~/.condarc ] || cp ~/.condarc "$home"
    HOME=$home MAMBA_ROOT_PREFIX=$home XDG_CACHE_HOME=$home \
      micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "shellcheck=$SHELLCHECK_VERSION" ||
      echo "micromamba cannot install shellcheck $SHELLCHECK_VERSION" >&2
  fi
  command -v shellcheck >/dev/null || install_in_ci shellcheck
}

lint_shell() {
  if ! install_shellcheck; then
    skip shellcheck "it is not installed: apt install shellcheck, or brew install shellcheck"
    return
  fi
  run shellcheck shellcheck --external-sources "${shell[@]}"
}

lint_python() {
  [ "${#python[@]}" != 0 ] || return 0
  if ! install_pip .ci/lint/requirements.txt "$tools/python"; then
    skip "ruff and mypy" "they need a network and Python with pip: apt install python3-pip"
    return
  fi
  run ruff "$tools/python/bin/ruff" check --no-cache --isolated --target-version py311 "${python[@]}"
  local file
  # One run for each file, since scripts in different folders may have the same name.
  for file in "${python[@]}"; do
    is_test "$file" && continue
    run "mypy $file" env PYTHONPATH="$tools/python" python3 -m mypy --strict --follow-imports silent \
      --cache-dir "$tools/mypy-cache" "$file"
  done
}

# copy_javascript TREE: Node finds packages only in folders above a file, so the tools read a copy of
# the files below target/. Fills the arrays `linted`, `node_sources` and `browser_sources` with their paths there.
copy_javascript() {
  linted=() node_sources=() browser_sources=()
  local file copy
  rm -rf "$1"
  for file in "${javascript[@]}" "${exempt[@]}" "${types[@]}"; do
    mkdir -p "$1/$(dirname "$file")"
    cp "$file" "$1/$file"
  done
  # A new file may import an exempt one.
  for file in "${exempt[@]}"; do
    { echo '// @ts-nocheck' && sed '1{/^#!/d;}' "$file"; } >"$1/$file"
  done
  for file in "${javascript[@]}"; do
    copy=$file
    # Both tools choose files by their extension.
    if [[ ! $file =~ \.[cm]?js$ ]]; then
      copy=$file.js
      mv "$1/$file" "$1/$copy"
    fi
    linted+=("$copy")
    is_test "$file" && continue
    case $file in
      crates/*) browser_sources+=("$copy") ;;
      *) node_sources+=("$copy") ;;
    esac
  done
  ln -s "$PWD/target/page/node_modules" "$1/scripts/page/node_modules"
  ln -s "$PWD/target/page-library/node_modules" "$1/scripts/page/library/node_modules"
  ln -s "$PWD/target/relays/node_modules" "$1/scripts/relays/node_modules"
}

lint_javascript() {
  local home=$tools/javascript
  if ! { has_node && install_npm .ci/lint "$home" && install_npm scripts/page target/page &&
    install_npm scripts/page/library target/page-library && install_npm scripts/relays target/relays; }; then
    skip "ESLint and tsc" "they need a network, npm and Node 20.19 or newer: apt install nodejs npm"
    return
  fi
  run "the page's library" scripts/page/library/build.sh --check
  copy_javascript "$home/tree"
  local bin=$home/node_modules/.bin
  local tsc=("$bin/tsc" --allowJs --checkJs --strict --noEmit --skipLibCheck --target es2023 --module nodenext)
  pushd "$home/tree" >/dev/null
  run ESLint "$bin/eslint" --config .ci/lint/eslint.config.mjs --max-warnings 0 "${linted[@]}"
  run "tsc for Node" "${tsc[@]}" --types node "${node_sources[@]}"
  if [ "${#browser_sources[@]}" != 0 ]; then
    run "tsc for browsers" "${tsc[@]}" "${browser_sources[@]}"
  fi
  popd >/dev/null
}

mkdir -p "$tools"
find_files
run exemptions no_exemption_is_stale
lint_rust
lint_c
lint_shell
lint_python
lint_javascript

if [ "${#failed[@]}" != 0 ]; then
  printf 'failed: %s\n' "${failed[@]}" >&2
  exit 1
fi
