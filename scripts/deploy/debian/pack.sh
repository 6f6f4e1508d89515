#!/usr/bin/env bash
# Makes the Debian package from the files of the archive. release.sh runs it in the repository's root.
#
#   pack.sh STAGE VERSION ARCH OUT
#
# The project has no address. To publish the package, name its maintainer in DEBFULLNAME and DEBEMAIL.
set -euo pipefail
stage=$1 version=${2/-/\~}-1 arch=$3 out=$4
here=scripts/deploy/debian
root=$stage.deb
doc=$root/usr/share/doc/zeolite
maintainer="${DEBFULLNAME:-The zeolite authors}${DEBEMAIL:+ <$DEBEMAIL>}"

rm -rf "$root"
mkdir -p "$root"/{DEBIAN,etc/zeolite,usr/lib/systemd} "$doc"
cp -r "$stage"/{bin,share} "$root/usr"
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
cp -r "$stage/systemd" "$root/usr/lib/systemd/system"
# postinst copies it. As a conffile, dpkg would offer to replace the operator's settings with it.
install -D -m 644 "$stage/relay.toml" "$root/usr/share/zeolite/relay.toml"
install -D -m 644 "$stage/fail2ban-filter.conf" "$root/etc/fail2ban/filter.d/zeolite.conf"
install -D -m 644 "$stage/logrotate.conf" "$root/etc/logrotate.d/zeolite"
install -D -m 644 "$here/lintian-overrides" "$root/usr/share/lintian/overrides/zeolite"

# The programs' messages name pages of the manual.
cp -r "$stage"/{docs,README.md,THIRD-PARTY-NOTICES.txt} "$doc"
cp "$stage/CHANGELOG.md" "$doc/changelog"
printf 'zeolite (%s) unstable; urgency=medium\n\n  * See changelog.gz.\n\n -- %s  %s\n' \
  "$version" "$maintainer" "$(date -u -R -d "@$SOURCE_DATE_EPOCH")" >"$doc/changelog.Debian"
cat - LICENSE-MIT >"$doc/copyright" <<'END'
zeolite is licensed under the MIT licence below, or at your option under the Apache License 2.0, which is
in /usr/share/common-licenses/Apache-2.0. THIRD-PARTY-NOTICES.txt has the licences of the code that it includes.

END
gzip -9n "$doc"/changelog* "$root"/usr/share/man/man1/*
ln -s zeolite-relay.1.gz "$root/usr/share/man/man1/zeolitectl.1.gz"

install "$here"/{postinst,postrm,prerm} "$root/DEBIAN"
repository=$(grep -oP '^repository = "\K[^"]*' Cargo.toml || true)
{
  cat "$here/control"
  printf '%s\n' "Version: $version" "Architecture: $arch" "Maintainer: $maintainer" ${repository:+"Homepage: $repository"}
  echo "Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)"
} >"$root/DEBIAN/control"
(cd "$root" && find etc -type f -printf '/%p\n' | sort >DEBIAN/conffiles)
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
dpkg-deb --root-owner-group -Zgzip --build "$root" "$out/zeolite_${version}_$arch.deb" >/dev/null
