#!/usr/bin/env bash
# Builds an archive and a Debian package for each architecture, in target/dist.
#
#   scripts/deploy/release.sh [amd64] [arm64]      default: that of this machine
#   scripts/deploy/release.sh --programs DIR [ARCH]  packs the programs in DIR, and builds nothing
#
# docs/install.md lists the tools that it needs.
set -euo pipefail

fail() { echo "release.sh: $*" >&2; exit 1; }
need() { command -v "$1" >/dev/null || fail "$1 is missing: $2"; }

programs=
if [ "${1:-}" = --programs ]; then
  [ -x "${2:-}/zeolite-relay" ] && [ -x "$2/zeolite-mirror" ] || fail "--programs needs a folder with zeolite-relay and zeolite-mirror"
  [ $# -le 3 ] || fail "the programs of one folder have one architecture"
  programs=$(cd "$2" && pwd)
  shift 2
fi
cd "$(dirname "$0")/../.."
umask 022

export CARGO_TARGET_DIR=target
stage=target/stage/zeolite
dist=target/dist
# Files get the date of the commit, so that packing twice gives the same bytes.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

# The programs must start with the oldest glibc that the package accepts.
check_glibc() {
  local promised needed
  promised=$(grep -oP 'libc6 \(>= \K[0-9.]+' scripts/deploy/debian/control)
  needed=$(readelf --version-info "$@" | grep -oP 'Name: GLIBC_\K[0-9.]+(?= +Flags: none)' | sort -V | tail -n 1)
  printf '%s\n' "$needed" "$promised" | sort -VC ||
    fail "the programs need glibc $needed, the package promises $promised: build on Debian 12, or change Depends in scripts/deploy/debian/control"
}

release() {
  local arch cpu
  case $1 in
    amd64 | x86_64) arch=amd64 cpu=x86_64 ;;
    arm64 | aarch64) arch=arm64 cpu=aarch64 ;;
    *) fail "unknown architecture $1: expected amd64 or arm64" ;;
  esac
  local target=$cpu-unknown-linux-gnu built=target/distribution tools='' cross=() emulator=()
  if [ "$cpu" != "$(uname -m)" ]; then
    built=target/$target/distribution
    tools=$cpu-linux-gnu-
    cross=(--target "$target" --config "target.$target.linker='${tools}gcc'")
    emulator=("qemu-$cpu" -L "/usr/$cpu-linux-gnu")
    need "${tools}gcc" "apt install gcc-${cpu/_/-}-linux-gnu libc6-dev-$arch-cross"
    need "qemu-$cpu" "apt install qemu-user"
  fi
  [ -n "$programs" ] || cargo build --profile distribution --locked "${cross[@]}"

  rm -rf "$stage"
  mkdir -p "$stage"/{bin,share/zeolite} "$dist"
  cp "${programs:-$built}"/zeolite-{relay,mirror} scripts/deploy/zeolitectl "$stage/bin"
  # Symbols stay, for readable backtraces.
  "${tools}strip" --strip-debug "$stage"/bin/zeolite-*
  check_glibc "$stage"/bin/zeolite-*
  "${emulator[@]}" "$stage/bin/zeolite-relay" manuals "$stage/share"
  cp -r scripts/policies scripts/deploy/monitoring "$stage/share/zeolite"
  cp -r README.md CHANGELOG.md LICENSE-* docs scripts/deploy/{systemd,relay.toml,*.conf,Containerfile,compose.yaml} "$stage"
  scripts/packages/notices.py "$target" >"$stage/THIRD-PARTY-NOTICES.txt"

  local version
  version=$("${emulator[@]}" "$stage/bin/zeolite-mirror" --version | cut -d ' ' -f 2)
  tar --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -C "$stage/.." \
    -czf "$dist/zeolite-$version-linux-$arch.tar.gz" zeolite
  scripts/deploy/debian/pack.sh "$stage" "$version" "$arch" "$dist"
}

need dpkg-deb "apt install dpkg"
need python3 "apt install python3"
for name in "${@:-$(uname -m)}"; do release "$name"; done
cd "$dist"
sha256sum -- *.tar.gz *.deb | tee SHA256SUMS
