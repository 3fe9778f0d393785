package sockowner

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// defaultOverflowUID is the kernel's default for the ID of users that a namespace does not map.
const defaultOverflowUID = 65534

// isAmbiguous reports whether uid may stand for any user outside this process's user namespace.
func isAmbiguous(uid uint32) bool { return uid == overflowUID() && !mapsAllUsers() }

var overflowUID = sync.OnceValue(func() uint32 {
	text, _ := os.ReadFile("/proc/sys/kernel/overflowuid")
	uid, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil {
		return defaultOverflowUID
	}
	return uint32(uid)
})

// mapsAllUsers reports whether the namespace is known to have an ID for every user, as the initial one has.
var mapsAllUsers = sync.OnceValue(func() bool {
	text, _ := os.ReadFile("/proc/self/uid_map")
	return slices.Equal(strings.Fields(string(text)), []string{"0", "0", "4294967295"})
})
