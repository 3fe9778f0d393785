package harness

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/miwnode/miwnode/internal/platform/sockowner"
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

// socketOwners returns a function that names the node in dir whose process owns the connection
// between from and to, or "" if there is none. The proxy calls it for every connection, so it
// tries earlier senders before it scans all processes: a slow proxy makes handshakes time out,
// and their retries slow it further.
func socketOwners(dir string) func(from, to netip.AddrPort) string {
	var senders sync.Map // of process IDs
	return func(from, to netip.AddrPort) string {
		inode := sockowner.PeerInode(to, from)
		if inode == 0 {
			return ""
		}
		for key := range senders.Range {
			pid := key.(int)
			if node, ok := strings.CutPrefix(variableOf(pid, markVariable), dir+"/"); !ok {
				senders.Delete(pid)
			} else if holdsSocket(pid, inode) {
				return node
			}
		}
		for pid, node := range marked(dir) {
			if holdsSocket(pid, inode) {
				senders.Store(pid, nil)
				return node
			}
		}
		return ""
	}
}

func holdsSocket(pid int, inode uint32) bool {
	fds, want := fmt.Sprintf("/proc/%d/fd", pid), fmt.Sprintf("socket:[%d]", inode)
	entries, _ := os.ReadDir(fds) // none if the process has exited
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		target, _ := os.Readlink(filepath.Join(fds, e.Name()))
		return target == want
	})
}
