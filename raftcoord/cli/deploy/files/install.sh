#!/bin/sh
# Installs and starts one node of raftcoord. Run it as root, in any folder:
#
#     sh install.sh raftcoord-VERSION-py3-none-any.whl
#
# It is safe to run again: it adds only what is missing, and does not restart a running node.
# PYTHON names another interpreter than python3, and EXTRAS other extras than server,fast.
set -eu
umask 022

# --join joins the cluster. --auto also creates it, but only if all members in node.toml respond and none has data.
start=@START@
host=@HOST@

here=$(dirname "$0")
fail() { echo "install.sh: $*" >&2; exit 1; }
setting() { sed -n "s/^[[:space:]]*$1[[:space:]]*=[[:space:]]*[\"']\([^\"']*\).*/\1/p" "$2"; }
require_same() {
    [ -e /etc/raftcoord/node.toml ] || return 0
    ours=$(setting "$1" "$here/etc/node.toml")
    [ "$(setting "$1" /etc/raftcoord/node.toml)" = "$ours" ] ||
        fail "the $1 in /etc/raftcoord/node.toml is not $ours. $start_over"
}
has_address() {
    "${PYTHON:-python3}" - "$1" <<'END'
import contextlib, socket, sys
with contextlib.suppress(OSError):
    for family, _, _, _, address in socket.getaddrinfo(sys.argv[1], 9):
        with contextlib.suppress(OSError):
            # This sends nothing. `bind` alone would accept any address under ip_nonlocal_bind.
            probe = socket.socket(family, socket.SOCK_DGRAM)
            if family == socket.AF_INET:  # the default source may be another address of this host
                probe.bind((address[0], 0))
            probe.connect(address)
            if probe.getsockname()[0] == address[0]:
                sys.exit(0)
sys.exit(1)
END
}
# The virtual environment links to this interpreter, so the node needs it at every start.
require_usable_python() {
    "${PYTHON:-python3}" -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
        fail "raftcoord needs Python 3.11 or newer: name it in the variable PYTHON"
    python=$("${PYTHON:-python3}" -c 'import sys; print(sys._base_executable)')
    remedy="Name a Python under /usr or /opt in the variable PYTHON. Nothing was changed."
    hidden=$(hidden_folder)
    [ -z "$hidden" ] || fail "the service cannot run the Python $python, because its unit hides $hidden.
$remedy"
    runs_as_node "$python" -I -c 'import ssl' ||
        fail "the node's user cannot run the Python $python with its module ssl.
$remedy"
}
# Prints the folder, if any, that the Python needs and that ProtectHome or PrivateTmp hide from the node.
hidden_folder() {
    "${PYTHON:-python3}" - <<'END'
import pathlib, sys
needed = [pathlib.Path(sys.base_prefix), pathlib.Path(sys._base_executable)]
while needed[-1].is_symlink():
    needed.append(needed[-1].parent.resolve() / needed[-1].readlink())
folders = [folder.resolve() for path in needed for folder in (path, *path.parents)]
for hidden in map(pathlib.Path, ("/home", "/root", "/run/user", "/tmp", "/var/tmp")):
    if any(folder.is_relative_to(hidden.resolve()) for folder in folders):
        print(hidden)
        break
END
}
# Until the node's user exists, nobody stands in for it.
runs_as_node() { (cd / && runuser -u "$(id -un raftcoord 2> /dev/null || echo nobody)" -- env -i "$@" > /dev/null); }
start_over="Check that this folder is for this host. To replace the host's node, stop it, and move
/etc/raftcoord and /var/lib/raftcoord away."

[ "$(id -u)" = 0 ] || fail "run this as root"
require_same id
[ -n "${FOR_RESTORE:-}" ] || require_same name
[ ! -e /etc/raftcoord/secret ] || cmp -s "$here/etc/secret" /etc/raftcoord/secret ||
    fail "/etc/raftcoord/secret is not the one in this folder. $start_over"
if [ -x /opt/raftcoord/bin/raftcoord ]; then
    runs_as_node /opt/raftcoord/bin/raftcoord --version ||
        fail "the node's user cannot run /opt/raftcoord/bin/raftcoord or its Python. Move /opt/raftcoord away,
and run this again with a Python under /usr or /opt in the variable PYTHON."
else
    require_usable_python
fi
# Two hosts with one node's id would both vote in its name.
[ -e /etc/raftcoord/node.toml ] || command -v "${PYTHON:-python3}" > /dev/null ||
    fail "there is no ${PYTHON:-python3}: name a Python in the variable PYTHON"
[ -e /etc/raftcoord/node.toml ] || [ "${FORWARDED:-}" = "$host" ] || has_address "$host" ||
    fail "this folder is for $host, which is not an address of this host. If that address is
forwarded to this host, as by NAT, repeat this command after FORWARDED=$host."

if [ ! -x /opt/raftcoord/bin/raftcoord ]; then
    [ -f "${1:-}" ] || fail "pass the file of raftcoord's wheel, such as raftcoord-VERSION-py3-none-any.whl"
    # An upgrade moves this folder away, with all that it contains.
    [ -e /opt/raftcoord/pyvenv.cfg ] || [ -z "$(ls -A /opt/raftcoord 2> /dev/null)" ] ||
        fail "/opt/raftcoord has other files than raftcoord's virtual environment: move them away"
    rm -f /opt/raftcoord/bin/python* # venv would keep the links of a failed run with another Python
    "${PYTHON:-python3}" -m venv /opt/raftcoord
    /opt/raftcoord/bin/pip install "$(realpath "$1")[${EXTRAS:-server,fast}]"
elif [ $# -gt 0 ]; then
    echo "Keeping the installed $(/opt/raftcoord/bin/raftcoord --version); to change it, see Upgrades."
fi

id raftcoord > /dev/null 2>&1 || useradd --system --user-group --home /var/lib/raftcoord raftcoord
mkdir -p /etc/raftcoord
for folder in /var/lib/raftcoord /var/log/raftcoord; do
    [ -d $folder ] || mkdir -m 700 $folder
    [ "$(stat -c %U $folder/)" = raftcoord ] || chown -R raftcoord: $folder/
done

# add FILE TARGET MODE: an existing target stays, because it may have been edited or renewed.
add() {
    if [ ! -e "$2" ]; then
        install -g raftcoord -m "$3" "$1" "$2.part"
        mv "$2.part" "$2"
    elif ! cmp -s "$1" "$2"; then
        echo "Keeping $2, which differs from $1. To replace it, delete it and run this again."
    fi
}
add "$here/raftcoord.service" /etc/systemd/system/raftcoord.service 644
for file in "$here"/etc/*; do
    case ${file##*/} in
    node.toml) ;;
    ca.pem) add "$file" /etc/raftcoord/ca.pem 644 ;;
    *) add "$file" "/etc/raftcoord/${file##*/}" 640 ;;
    esac
done
systemctl enable raftcoord
[ -z "${FOR_RESTORE:-}" ] || exit 0 # restore.sh configures the node, and does not start it
add "$here/etc/node.toml" /etc/raftcoord/node.toml 640

cd /
case $(/opt/raftcoord/bin/raftcoord serve --help) in # versions before 0.8.0 cannot check
*--check*) runuser -u raftcoord -- env -i /opt/raftcoord/bin/raftcoord serve --check $start --config /etc/raftcoord/node.toml ;;
esac
# The flag is for this start only. A later start without data must fail, as when a volume is missing.
trap 'systemctl unset-environment RAFTCOORD_START' EXIT
trap 'exit 1' HUP INT TERM
systemctl set-environment RAFTCOORD_START=$start
systemctl start raftcoord
