#!/bin/sh
# Holdfast acquire hook: assigns the Hetzner Cloud Floating IP (IPv4) in HOLDFAST_VIP to a server.
# Written from the API reference and tested only against a local mock, never against Hetzner Cloud.
# Needs curl 7.76 or later, and jq.
set -eu

fail() {
  printf '%s\n' "$1" >&2
  exit 1
}

[ $# -eq 3 ] || fail "usage: $0 API_URL TOKEN_FILE SERVER_ID"
url=$1 server=$3
# The next holder's assignment replaces this one. Unassigning on release could undo that.
[ "$HOLDFAST_EVENT" = acquire ] || exit 0
token=$(tr -cd 'A-Za-z0-9_-' <"$2")

# Sets $reply. The token goes through a pipe, which keeps it out of the process list.
request() {
  path=$1
  shift
  reply=$(printf 'Authorization: Bearer %s\n' "$token" |
    curl --silent --show-error --fail-with-body --header @- "$@" "$url$path") && return
  [ -n "$reply" ] || exit 1
  fail "$path: $(field '.error | "\(.code): \(.message)"')"
}

field() {
  printf '%s' "$reply" | jq --raw-output "$1"
}

match='.floating_ips[] | select(.ip == env.HOLDFAST_VIP)'
page=1 id=
while [ -z "$id" ]; do
  [ "$page" != null ] || fail "the project has no Floating IP $HOLDFAST_VIP"
  request "/floating_ips?per_page=50&page=$page"
  id=$(field "$match | .id")
  page=$(field .meta.pagination.next_page)
done
[ "$(field "$match | .server")" != "$server" ] || exit 0

request "/floating_ips/$id/actions/assign" --header 'Content-Type: application/json' --data "{\"server\":$server}"
while [ "$(field .action.status)" = running ]; do
  sleep 1
  request "/actions/$(field .action.id)"
done
[ "$(field .action.status)" = success ] || fail "the assignment failed: $(field .action.error.message)"
