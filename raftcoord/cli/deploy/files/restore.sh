#!/bin/sh
# Stops this host's node, moves its data away, and gives it a backup as the data of a new cluster.
# Run it as root on every host, before you start the new cluster on any:
#
#     sh restore.sh BACKUP [WHEEL]
#
# A new host needs the wheel, as for install.sh. If this script fails, run it again.
set -eu
umask 022

name=@NAME@
predecessors=@PREDECESSORS@
nodes=@NODES@
checksum=@CHECKSUM@
after=@AFTER@

here=$(realpath "$(dirname "$0")")
config=/etc/raftcoord/node.toml
fail() { echo "restore.sh: $*" >&2; exit 1; }
as_node() { runuser -u raftcoord -- env -i /opt/raftcoord/bin/raftcoord "$@"; }
# sections 1 FILE prints [cluster] and its members; sections 0 FILE prints all others.
sections() { awk -v wanted="$1" '/^[ \t]*\[/ { found = /^[ \t]*\[ *cluster *[].]/ } found + 0 == wanted' "$2"; }

[ -f "${1:-}" ] || fail "pass the file of the backup"
backup=$(realpath "$1")
shift
[ "$(sha256sum < "$backup")" = "$checksum  -" ] || fail "$backup is not the backup for $name"

# A member of the new cluster has newer data than the backup.
if [ -e $config ]; then
    present=$(sections 1 $config | sed -n "s/^[[:space:]]*name[[:space:]]*=[[:space:]]*[\"']\([^\"']*\).*/\1/p")
    again="To restore again, run \`raftcoord deploy restore\` with a new name, and
with --after for each cluster since the backup's, the oldest first. Unless the backup is from $present,
the last is $present. Then run the new script on all hosts."
    [ "$present" != "$name" ] || fail "this host already belongs to $name, so nothing was changed. If it has lost
its data, move /var/lib/raftcoord away, and run install.sh. $again"
    case " $predecessors " in
    *" $present "*) ;;
    *) fail "this host belongs to $present, which $name does not replace, so nothing was changed.
This folder may be from an earlier restore. $again" ;;
    esac
fi
FOR_RESTORE=yes sh "$here/install.sh" "$@"
cd /
running=$(as_node cluster can-stop --json --cluster "$name" --nodes "$nodes" --ca /etc/raftcoord/ca.pem 2> /dev/null) || true
case $running in
*'"leader": null'*) fail "a node of $name runs without a leader, so nothing was changed. If $name has never had
one, stop its nodes, and run this again. Otherwise see the runbook \"Recover from a lost majority\"." ;;
esac
# A restored node abstains once a peer shows that the cluster has run, but a restored majority needs no such peer.
[ -e $config ] || [ -n "$running" ] || [ "${NEVER_STARTED:-}" = "$name" ] ||
    fail "this host is new, and no node of $name responds, so nothing was restored. If $name has ever
started, run install.sh instead. If not, repeat this command after NEVER_STARTED=$name."

# The host keeps all its settings but those of [cluster].
[ -e $config ] && settings=$config || settings=$here/etc/node.toml
install -g raftcoord -m 640 /dev/null $config.new
{ sections 0 "$settings"; sections 1 "$here/etc/node.toml"; } > $config.new
as_node access operator --config $config.new > /dev/null # fails if the file is invalid

systemctl stop raftcoord
if [ -n "$(find /var/lib/raftcoord/ -mindepth 1 -maxdepth 1 ! -name lost+found)" ]; then
    old=$(mktemp -d "/var/lib/raftcoord.$(date +%s).XXX")
    chown raftcoord: "$old"
    find /var/lib/raftcoord/ -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv -t "$old" {} +
    echo "The former data is in $old."
fi

if [ -n "$running" ]; then
    echo "$name already runs, so this node joins it instead of restoring the backup."
    mv $config.new $config
    exec sh "$here/install.sh"
fi
# shellcheck disable=SC2086 # `after` has several words, or none
as_node snapshot restore - --config $config.new $after < "$backup"
case $(as_node serve --help) in # versions before 0.8.0 cannot check
*--check*) as_node serve --check --config $config.new ;;
esac
mv $config.new $config
sync $config /etc/raftcoord
