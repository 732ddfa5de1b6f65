#!/bin/sh
# Unpacks the Debian packages of the container image. No package script runs, so this needs neither
# root nor an emulator.
#
#   base.sh ARCHITECTURE ABSOLUTE_DIRECTORY
set -eu
umask 022
architecture=$1
target=$2
debian=$(cd "$(dirname "$0")/.." && pwd)/debian.sh
packages='libc6 libstdc++6 nftables busybox netbase'

scratch=$(mktemp -d "$target.XXXXXX")
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
mkdir -p root/var/lib/dpkg/status.d
# shellcheck disable=SC2086 # a list of names
"$debian" closure 'trixie trixie-security' "$architecture" $packages

for package in *.deb; do
  dpkg-deb --extract "$package" root
  # Vulnerability scanners read the package list from here.
  dpkg-deb --field "$package" >"root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
done
# The packages assume a merged /usr.
for directory in bin sbin lib lib64; do
  if [ -d "root/usr/$directory" ]; then ln -sT "usr/$directory" "root/$directory"; fi
done
printf 'ID=debian\nVERSION_ID="13"\nPRETTY_NAME="Holdfast image (Debian 13)"\n' >root/etc/os-release
rm -rf root/usr/share/man root/usr/lib/*/gconv root/usr/lib/systemd
find root/usr/share/doc -type f ! -name copyright -delete
rm -rf "$target"
mv root "$target"
