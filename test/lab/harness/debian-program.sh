#!/bin/sh
# Unpacks a program of another Debian release, with its libraries. DIRECTORY/path/PROGRAM then runs it.
#
#   debian-program.sh SUITE PACKAGE PROGRAM DIRECTORY
set -eu
root=$(cd "$(dirname "$0")/../../.." && pwd)
suite=$1 package=$2 program=$3 target=$root/$4

[ -d "$target" ] || (
  mkdir -p "$(dirname "$target")"
  scratch=$(mktemp -d "$target.XXXXXX")
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  "$root/packaging/debian.sh" closure "$suite" "$(dpkg --print-architecture)" "$package"
  for archive in *.deb; do dpkg-deb --extract "$archive" root; done
  libraries=lib/$(uname -m)-linux-gnu
  loader=$(cd root && find . -path "*/$libraries/ld-linux-*")
  mkdir root/path
  # keepalived refuses to start without a file from its own /etc/keepalived.
  own_etc=
  if [ -d "root/etc/$program" ]; then
    own_etc="unshare --mount sh -ec 'mount --bind \"\$0\" /etc/$program; exec \"\$@\"' \"\$top/etc/$program\""
  fi
  cat >"root/path/$program" <<END
#!/bin/sh
top=\${0%/path/$program}
exec $own_etc "\$top/$loader" --library-path "\$top/$libraries:\$top/usr/$libraries" "\$top/usr/sbin/$program" "\$@"
END
  chmod +x "root/path/$program"
  mv -T root "$target"
)
