package jepsen

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// markVariable is the environment variable that identifies the processes of a cluster, even
// after they are reparented. Its value is DIR/NODE.
const markVariable = "MIW_TORTURE"

func tracesAvailable() error {
	_, err := os.ReadDir("/proc/self/fd")
	return err
}

// marked returns the node of each live process of a cluster, by process ID.
func marked(dir string) map[int]string {
	all := map[int]string{}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if node, ok := strings.CutPrefix(variableOf(pid, markVariable), dir+"/"); ok {
			all[pid] = node
		}
	}
	return all
}

// variableOf returns a variable from a process's initial environment. It returns "" if the
// variable is unset, or the process has exited or belongs to another user.
func variableOf(pid int, name string) string {
	env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return ""
	}
	for v := range bytes.SplitSeq(env, []byte{0}) {
		if value, ok := bytes.CutPrefix(v, []byte(name+"=")); ok {
			return string(value)
		}
	}
	return ""
}

// parentOf returns the parent of a process, or 0 if the process has exited.
func parentOf(pid int) int {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	f := bytes.Fields(raw[bytes.LastIndexByte(raw, ')')+1:]) // state, parent
	if len(f) < 2 {
		return 0
	}
	parent, _ := strconv.Atoi(string(f[1]))
	return parent
}

// commandLine returns the command line of a process.
func commandLine(pid int) string {
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.TrimSpace(string(bytes.ReplaceAll(raw, []byte{0}, []byte{' '})))
}

// socketOwner returns the node whose process owns the connection between from and to, or "" if
// there is none.
func socketOwner(dir string, from, to netip.AddrPort) string {
	inode := socketInode(from, to)
	if inode == "" {
		return ""
	}
	want := "socket:[" + inode + "]"
	for pid, node := range marked(dir) {
		fds := fmt.Sprintf("/proc/%d/fd", pid)
		entries, err := os.ReadDir(fds)
		if err != nil {
			continue
		}
		for _, e := range entries {
			if target, err := os.Readlink(filepath.Join(fds, e.Name())); err == nil && target == want {
				return node
			}
		}
	}
	return ""
}

// socketInode returns the inode of the socket with local address from and remote address to.
func socketInode(from, to netip.AddrPort) string {
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		raw, err := os.ReadFile(table)
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(raw)) {
			f := strings.Fields(line)
			if len(f) > 9 && kernelAddr(f[1]) == from && kernelAddr(f[2]) == to && f[9] != "0" {
				return f[9]
			}
		}
	}
	return ""
}

// kernelAddr parses an address in the format of /proc/net/tcp: hexadecimal 32-bit words in
// native byte order.
func kernelAddr(s string) netip.AddrPort {
	host, port, _ := strings.Cut(s, ":")
	raw, err := hex.DecodeString(host)
	p, perr := strconv.ParseUint(port, 16, 16)
	if err != nil || perr != nil || len(raw)%4 != 0 {
		return netip.AddrPort{}
	}
	for i := 0; i < len(raw); i += 4 {
		binary.NativeEndian.PutUint32(raw[i:], binary.BigEndian.Uint32(raw[i:]))
	}
	addr, _ := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(addr.Unmap(), uint16(p))
}
