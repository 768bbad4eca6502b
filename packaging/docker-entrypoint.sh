#!/bin/sh
# The entry point of the image. It follows the conventions of Consul's image.
#
# The first argument is `agent`, another command of proconsul, or a program such as `sh`. The variables are:
#
#   CONSUL_LOCAL_CONFIG             JSON that is written to local.json in the configuration directory
#   CONSUL_BIND_INTERFACE           sets -bind to the first IPv4 address of that interface
#   CONSUL_CLIENT_INTERFACE         does the same for -client
#   CONSUL_BIND, CONSUL_CLIENT      the whole flag, such as -bind=10.0.0.1, which overrides the interface
#   CONSUL_DATA_DIR                 another path for /consul/data
#   CONSUL_CONFIG_DIR               another path for /consul/config
#   CONSUL_UID, CONSUL_GID          the user and group that own both and run proconsul, by default 100 and 1000
#   CONSUL_DISABLE_PERM_MGMT        if set, neither the user nor any owner is changed
#   CONSUL_ALLOW_PRIVILEGED_PORTS   if set, proconsul may listen at ports below 1024 after the change of user
set -eu
# The Helm chart bypasses the image's ENTRYPOINT. Process 1 loses every signal for which it has no handler yet,
# and has to reap the orphans of probes and checks.
[ $$ != 1 ] || exec tini -- "$0" "$@"
data=${CONSUL_DATA_DIR:-/consul/data}
config=${CONSUL_CONFIG_DIR:-/consul/config}
uid=${CONSUL_UID:-$(id -u proconsul)}
gid=${CONSUL_GID:-$(id -g proconsul)}

fail() {
  echo "==> $1" >&2
  exit 1
}

manages_permissions() {
  [ "$(id -u)" = 0 ] && [ -z "${CONSUL_DISABLE_PERM_MGMT+set}" ]
}

# address_flag FLAG INTERFACE prints the flag with the interface's first IPv4 address, or nothing without one.
address_flag() {
  [ -n "$2" ] || return 0
  address=$(ip -4 -oneline address show dev "$2" | sed -nE '1s/.* inet ([0-9.]+).*/\1/p')
  [ -n "$address" ] || fail "The interface $2 has no IPv4 address for $1. Choose one of these:
$(ip -4 -brief address)"
  echo "$1=$address"
}

if [ -n "${CONSUL_LOCAL_CONFIG:-}" ]; then
  # The file may hold secrets. Root must not follow a link that the agent's user has put in its place.
  (umask 077 && set -C && rm -f "$config/local.json" && printf '%s\n' "$CONSUL_LOCAL_CONFIG" >"$config/local.json") ||
    fail "CONSUL_LOCAL_CONFIG needs a writable $config. Mount it so, or pass the settings with -hcl"
  if manages_permissions; then
    chown -h "$uid:$gid" "$config/local.json"
  fi
fi

case ${1:-} in
  consul | proconsul) shift ;;
  agent)
    shift
    bind=${CONSUL_BIND:-$(address_flag -bind "${CONSUL_BIND_INTERFACE:-}")}
    client=${CONSUL_CLIENT:-$(address_flag -client "${CONSUL_CLIENT_INTERFACE:-}")}
    set -- agent -data-dir="$data" -config-dir="$config" ${bind:+"$bind"} ${client:+"$client"} "$@"
    ;;
  *)
    # Some commands, such as `join` and `login`, are also programs of the system. 127 means "unknown command".
    if command -v -- "${1:-}" >/dev/null; then
      proconsul "$1" -help >/dev/null 2>&1 || [ $? != 127 ] || exec "$@"
    fi
    ;;
esac

manages_permissions || exec proconsul "$@"

mkdir -p "$data" "$config"
for directory in "$data" "$config"; do
  if [ -w "$directory" ] && [ "$(stat -L -c %u "$directory")" != "$uid" ]; then
    chown -h "$uid:$gid" "$directory"
  fi
done
set -- proconsul "$@"
if [ -n "${CONSUL_ALLOW_PRIVILEGED_PORTS+set}" ]; then
  set -- --inh-caps=+net_bind_service --ambient-caps=+net_bind_service "$@"
fi
HOME=/consul exec setpriv --reuid="$uid" --regid="$gid" --clear-groups "$@"
