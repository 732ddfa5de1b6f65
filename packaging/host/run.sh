#!/bin/sh
# Installs or removes Holdfast, depending on this script's name: `install` or `uninstall`. Needs root.
set -eu
self=$(readlink -f -- "$0")
home=${self%/*}
# See bin/holdfast for the variable and the option.
unset NODE_OPTIONS
exec "$home/bin/node" --disable-sigusr1 "$home/dist/${self##*/}.js" "$@"
