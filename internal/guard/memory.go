//go:build linux

package guard

import (
	"bufio"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// shrinkDelay is longer than the life of the guard of a short command.
const shrinkDelay = 250 * time.Millisecond

// shrinkLater sets GOGC and returns the memory that the startup has used, after shrinkDelay. That
// takes several milliseconds, for which the first command should not wait.
func shrinkLater(gcPercent int) {
	time.AfterFunc(shrinkDelay, func() {
		debug.SetGCPercent(gcPercent)
		debug.FreeOSMemory()
		releaseImage()
	})
}

// releaseImage drops the pages of the executable that were only needed at startup; the guard
// uses little of the program. Pages that are needed again come back from the page cache, where
// the owner keeps them. It only drops read-only mappings for which the kernel reports no
// anonymous pages.
func releaseImage() {
	f, err := os.Open("/proc/self/smaps")
	if err != nil {
		return
	}
	defer f.Close()
	var from, to uintptr
	var mode, file string
	for lines := bufio.NewScanner(f); lines.Scan(); {
		line := lines.Text()
		if own, ok := strings.CutPrefix(line, "Anonymous:"); ok {
			if to > from && mode[1] == '-' && mode[3] == 'p' && strings.HasPrefix(file, "/") && strings.TrimSpace(own) == "0 kB" {
				unix.Syscall(unix.SYS_MADVISE, from, to-from, unix.MADV_DONTNEED)
			}
			from, to = 0, 0
			continue
		}
		var offset, device string
		var inode uint64
		if name, _, _ := strings.Cut(line, " "); !strings.HasSuffix(name, ":") {
			file = ""
			if n, _ := fmt.Sscanf(line, "%x-%x %4s %s %s %d %s", &from, &to, &mode, &offset, &device, &inode, &file); n < 6 {
				from, to = 0, 0
			}
		}
	}
}
