# Boots systemd as PID 1 of a container, without the units that configure the kernel.
set -e
mount --make-rshared /
findmnt -Rrno TARGET /sys/fs/cgroup | xargs -n 1 mount -o remount,bind,rw
for unit in systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service modprobe@.service \
	systemd-random-seed.service systemd-pstore.service systemd-remount-fs.service getty.target timers.target \
	proc-sys-fs-binfmt_misc.automount sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
	sys-fs-fuse-connections.mount dev-hugepages.mount containerd.service; do
	ln -sf /dev/null "/etc/systemd/system/$unit"
done

# Each start of the container looks like a reboot.
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
exec /lib/systemd/systemd
