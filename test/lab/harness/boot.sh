#!/bin/sh
# Becomes the systemd of a container: of its own are processes, mounts and control groups; the files
# of a system are seen as they are, and what is written over them stays in a directory of its own.
#
#   boot.sh DIRECTORY SHARED NAME [SYSTEM [RUNS_CONTAINERS]]
#
# Run by unshare(1) as the first process. SHARED is there wherever it is, unchangeable. Without a
# SYSTEM, this machine's own files are seen, without its services, and nothing outlives the container.
set -eu
scratch=$1
shared=$2
system=${4:-/}
runs_containers=${5:-false}
mount --make-rprivate /
hostname "$3"
# An overlay cannot keep its changes within what it lies over.
[ "$system" != / ] || mount -t tmpfs tmpfs "$scratch"
mkdir -p "$scratch/upper" "$scratch/work" "$scratch/root"
mount -t overlay overlay \
  -o "lowerdir=$system,upperdir=$scratch/upper,workdir=$scratch/work" "$scratch/root"
cd "$scratch/root"

mount -t proc proc proc
# Of the kernel's settings, those of the network are the container's own.
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
if "$runs_containers" && grep -q '^[0-9]*:memory:' /proc/self/cgroup; then
  # The controllers are bound to cgroup v1, so the host gets the same hybrid layout.
  mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
  while IFS=: read -r _ hierarchy _; do
    case $hierarchy in
      '') mount -o X-mount.mkdir -t cgroup2 cgroup2 sys/fs/cgroup/unified ;;
      name=*) mount -o X-mount.mkdir -t cgroup -o "none,$hierarchy" cgroup "sys/fs/cgroup/${hierarchy#name=}" ;;
      *) mount -o X-mount.mkdir -t cgroup -o "$hierarchy" cgroup "sys/fs/cgroup/$hierarchy" ;;
    esac
  done </proc/self/cgroup
else
  mount -t cgroup2 cgroup2 sys/fs/cgroup
fi
if "$runs_containers"; then
  # Container snapshots are overlays, which cannot be stored on an overlay.
  for state in containerd kubelet; do
    mkdir -p "$scratch/$state"
    mount -o X-mount.mkdir --bind "$scratch/$state" "var/lib/$state"
  done
fi
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=1777 tmpfs tmp
mkdir -p ".$shared"
mount --bind "$shared" ".$shared"
mount -o remount,bind,ro ".$shared"
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
for device in null zero full random urandom tty; do cp -a "/dev/$device" dev/; done
mknod dev/net/tun c 10 200

unit=multi-user.target
if [ "$system" = / ]; then
  # Nothing starts by itself but the journal: the rest is this machine's business.
  unit=lab.target
  units=etc/systemd/system
  for wanted in usr/lib/systemd/system/*.wants/* etc/systemd/system/*.wants/*; do
    name=$(basename "$wanted")
    case $name in
      '*' | systemd-journald.s*) ;;
      *) ln -sfn /dev/null "$units/$name" ;;
    esac
  done
  printf '[Unit]\nWants=systemd-journald.service\n' >"$units/$unit"
else
  echo "$3" >etc/hostname
fi

mkdir -p old
pivot_root . old
umount -l /old
if "$runs_containers"; then mount --make-rshared /; fi
exec env -i container=lab PATH=/usr/sbin:/usr/bin:/sbin:/bin \
  /lib/systemd/systemd --system --unit=$unit --log-target=console --show-status=no
