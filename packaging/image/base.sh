#!/bin/sh
# Unpacks the Debian packages of the container image. No package script runs, so this needs neither
# root nor an emulator. It uses apt's mirrors with separate lists, so the machine's state is unchanged.
#
#   base.sh ARCHITECTURE ABSOLUTE_DIRECTORY
set -eu
umask 022
architecture=$1
target=$2
suite=bookworm
packages='libc6 libstdc++6 nftables busybox netbase'

scratch=$(mktemp -d "$target.XXXXXX")
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
mkdir -p lists/partial archives/partial root/var/lib/dpkg/status.d

add_source() {
  # shellcheck disable=SC2016 # apt expands it
  mirror=$(apt-get indextargets --format '$(REPO_URI)' "Label: $1" | head -n 1)
  if [ -z "$mirror" ]; then
    echo "image: apt has no $1 mirror; add one to its sources and run apt-get update" >&2
    exit 1
  fi
  keyring=/usr/share/keyrings/debian-archive-keyring.gpg
  echo "deb [arch=$architecture target=Packages signed-by=$keyring] $mirror $2 main" >>sources.list
}
add_source Debian "$suite"
add_source Debian-Security "$suite-security"

: >status
set -- -qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- \
  -o "Dir::State=$PWD" -o "Dir::State::Status=$PWD/status" -o "Dir::Cache=$PWD" \
  -o "APT::Architecture=$architecture" -o "APT::Sandbox::User=$(id -un)"
apt-get "$@" update --error-on=any
# shellcheck disable=SC2086 # a list of names
apt-get "$@" install --download-only --no-install-recommends $packages

for package in archives/*.deb; do
  dpkg-deb --extract "$package" root
  # Vulnerability scanners read the package list from here.
  dpkg-deb --field "$package" >"root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
done
printf 'ID=debian\nVERSION_ID="12"\nPRETTY_NAME="Holdfast image (Debian 12)"\n' >root/etc/os-release
rm -rf root/usr/share/man root/usr/lib/*/gconv root/lib/systemd
find root/usr/share/doc -type f ! -name copyright -delete
rm -rf "$target"
mv root "$target"
