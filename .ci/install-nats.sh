#!/usr/bin/env bash
# Puts nats-server 2.10.23 or newer into target/tools/bin, unless it is on PATH. It needs no root.
#
# Debian 12's build cannot sync before it acknowledges. Debian 13's can, and also runs on Debian 12,
# so apt fetches that one from the system's mirror, with lists of its own.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh

version=$(PATH=$tools/bin:$PATH nats-server --version 2>/dev/null || true)
if printf '%s\n' 2.10.23 "${version##*v}" | sort --version-sort --check=quiet; then
  echo "$version"
  exit 0
fi

# shellcheck disable=SC2016 # apt replaces $(REPO_URI).
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Release: bookworm' 2>/dev/null | head -n 1 || true)
if [ -z "$mirror" ]; then
  echo "Install nats-server 2.10.23 or newer: 'apt install nats-server' or 'brew install nats-server'." >&2
  exit 1
fi

work=$tools/nats-download
rm -rf "$work"
mkdir -p "$work/lists/partial" "$tools/bin"
cd "$work"
echo "deb $mirror trixie main" >sources.list
# The system's hooks would change the system's caches.
cat >apt.conf <<END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "-";
Dir::State::Lists "$work/lists";
Dir::Cache "$work";
Acquire::Languages "none";
#clear Acquire::IndexTargets::deb::DEP-11;
#clear APT::Update;
END
apt-get -qq --config-file apt.conf update
apt-get -qq --config-file apt.conf download nats-server/trixie
dpkg-deb --extract nats-server_*.deb package
mv package/usr/sbin/nats-server "$tools/bin"
rm -rf "$work"
"$tools/bin/nats-server" --version
