#!/bin/sh
# Unpacks the nft of a Debian release with its libraries into .cache/nft, for nft-versions.ts.
#
#   nft.sh SUITE
set -eu
root=$(cd "$(dirname "$0")/../../.." && pwd)
target=$root/.cache/nft/$1

[ -d "$target" ] || (
  mkdir -p "$root/.cache/nft"
  scratch=$(mktemp -d "$target.XXXXXX")
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  "$root/packaging/debian.sh" closure "$1" "$(dpkg --print-architecture)" nftables
  for package in *.deb; do dpkg-deb --extract "$package" root; done
  libraries=lib/$(uname -m)-linux-gnu
  loader=$(cd root && find . -path "*/$libraries/ld-linux-*")
  mkdir root/path
  cat >root/path/nft <<END
#!/bin/sh
top=\${0%/path/nft}
exec "\$top/$loader" --library-path "\$top/$libraries:\$top/usr/$libraries" "\$top/usr/sbin/nft" "\$@"
END
  chmod +x root/path/nft
  mv -T root "$target"
)
