#!/bin/bash
# Boots a server in the present network namespace: Asterisk's root file system, with this machine's systemd as PID 1 and no units but empty targets.
# Arguments: the server's folder, whose `files` are laid over the root, and the root file system. Needs a mount namespace of its own.
set -euo pipefail
cd "$1"
if [ $$ != 1 ]; then
    # systemd manages every cgroup that it sees, so it gets a new one as its root.
    mkdir groups && mount -t cgroup2 none groups
    before=groups$(sed -n 's/^0:://p' /proc/self/cgroup)
    own=$before/pbxha-server-$$
    mkdir "$own"
    (echo $BASHPID > "$own/cgroup.procs" && exec unshare --pid --mount --uts --ipc --cgroup --kill-child bash "$0" "$@") < /dev/null &
    # The server runs until the test closes this input, or dies.
    cat > /dev/null
    { kill -9 $! && wait $!; } 2> /dev/null || true
    for _ in $(seq 100); do find "$own" -depth -type d -delete 2> /dev/null && break; sleep 0.1; done
    exit
fi
read -r outer_pid _ < /proc/self/stat
mkdir root upper work
mount -t overlay overlay -o "lowerdir=files:$2,upperdir=upper,workdir=work" root
programs="/usr/lib/systemd/systemd /usr/bin/systemctl /usr/sbin/nft"
for file in $programs $(ldd $programs | awk '$2 == "=>" {print $3}'); do
    [ -e "root$file" ] || install -D "$file" "root$file"
done
rm -rf root/etc/systemd root/usr/lib/systemd/system root/usr/lib/systemd/system-generators
mkdir -p root/etc/systemd/system
for target in sysinit basic multi-user; do
    printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' > root/etc/systemd/system/$target.target
done
mount -t proc proc root/proc && mount --bind -o ro root/proc/sys root/proc/sys
mount -t sysfs -o ro sysfs root/sys && mount -t cgroup2 none root/sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs root/dev && cp -a /dev/{null,zero,random,urandom} root/dev
mkdir root/etc/systemd/system/service.d
printf '[Service]\nStandardOutput=append:/log\n' > root/etc/systemd/system/service.d/log.conf
echo "$outer_pid" > pid
exec setpriv --bounding-set -sys_time,-sys_module,-sys_boot chroot root env -i container=other /usr/lib/systemd/systemd --unit multi-user.target
