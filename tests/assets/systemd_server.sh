#!/bin/bash
# Boots a server in the present network namespace: systemd is PID 1, with no units but those of the journal, Asterisk, cron, MariaDB, nftables and networkd, and empty targets.
# Arguments: a folder for the server's changes, and the layers of its root file system. Needs a mount namespace of its own.
set -euo pipefail
cd "$1"
if [ $$ != 1 ]; then
    # systemd manages every cgroup that it sees, so it gets a new one as its root.
    mkdir -p groups && mount -t cgroup2 none groups
    before=groups$(sed -n 's/^0:://p' /proc/self/cgroup)
    own=$before/pbxha-server-$$
    mkdir disk && mount -t tmpfs -o size=2G,mode=755 disk disk
    # Each line of the input toggles the power. The server is gone when the test closes this input, or dies.
    while read -r; do
        mkdir -p "$own"
        (echo $BASHPID > "$own/cgroup.procs" && exec unshare --pid --mount --uts --ipc --cgroup --kill-child bash "$0" "$@") < /dev/null &
        read -r || true
        { kill -9 $! && wait $!; } 2> /dev/null || true
        for _ in $(seq 100); do find "$own" -depth -type d -delete 2> /dev/null && break; sleep 0.1; done
        rm -f pid
    done
    exit
fi
read -r outer_pid _ < /proc/self/stat
mkdir -p root disk/upper disk/work
mount -t overlay overlay -o "lowerdir=$2,upperdir=disk/upper,workdir=disk/work" root
if [ ! -e root/etc/pbxha-test-server ]; then
    touch root/etc/pbxha-test-server
    # The other units would set up this machine's kernel and devices.
    find root/usr/lib/systemd/system root/etc/systemd/system -mindepth 1 -maxdepth 1 \
        ! -name cron.service ! -name mariadb.service \
        ! -name asterisk.service ! -name nftables.service ! -name systemd-networkd.service \
        ! -name 'systemd-journald.s*' ! -name systemd-journald-dev-log.socket -exec rm -r {} +
    rm -r root/usr/lib/systemd/system-generators
    # Debian gives Asterisk real-time priority. Its start can hold a processor for longer than the deadtime of other clusters on this machine.
    sed -i '/^ExecStart=/s/ -p / /' root/usr/lib/systemd/system/asterisk.service
    for target in sysinit basic multi-user; do
        printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' > root/etc/systemd/system/$target.target
    done
    echo Wants=systemd-journald.service systemd-journald-dev-log.socket >> root/etc/systemd/system/multi-user.target
    # systemd-tmpfiles would make that folder.
    printf '[Service]\nRuntimeDirectory=mysqld\n' | install -D -m 644 /dev/stdin root/etc/systemd/system/mariadb.service.d/run.conf
    printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n' > root/etc/systemd/journald.conf
fi
mount -t proc proc root/proc && mount --bind -o ro root/proc/sys root/proc/sys
mount -t sysfs -o ro sysfs root/sys && mount -t cgroup2 none root/sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs root/dev && cp -a /dev/{null,zero,random,urandom} root/dev
mkdir root/dev/pts && mount -t devpts -o newinstance,ptmxmode=666 devpts root/dev/pts && ln -s pts/ptmx root/dev/ptmx
cat /proc/sys/kernel/random/uuid > root/dev/boot_id && mount --bind root/dev/boot_id root/proc/sys/kernel/random/boot_id
# systemd does this at a boot, but not in a container. Without it, units with a mount namespace would miss every later mount and unmount.
mount --make-rshared root
echo "$outer_pid" > pid
exec setpriv --bounding-set -sys_time,-sys_module,-sys_boot chroot root env -i container=other /usr/lib/systemd/systemd --unit multi-user.target
