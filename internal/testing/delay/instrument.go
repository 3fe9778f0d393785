package delay

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// BuildTag must be set in a build with the files of [Instrument].
const BuildTag = "miwdelays"

// packages are the directories that get delays: those that start work or give up grants.
var packages = []string{
	".", "api", "client", "coord", "coord/worker", "internal/app/schedule", "internal/app/service",
	"node", "internal/lease", "internal/lease/propose",
}

// delayedMethods act on an earlier decision about a grant, so their calls are sites.
var delayedMethods = []string{"Begin", "Claim", "Submit", "propose"}

// deadlineFuncs stop work before its lease expires. A long delay there equals a pause of the
// process, which only fencing tokens cover, so they get at most longestAtDeadline. An entry covers
// neither the function's callees nor its function literals, which have the suffix ".func".
//
// Never add a function to hide the release of a valid grant: no delay excuses that.
var deadlineFuncs = []string{
	"lease.Holder.maintain",       // signals that a session is ending
	"coord.stopController.next",   // cancels the work, and exits if it does not return
	"lease.runningClock.run",      // measures the stop budget
	"coord.Runner.start",          // on the controller's goroutine, after the work has started
	"client.Session.deadlineLoop", // cancels the work of a client
}

// Instrument returns the source files of the module at root with calls of [At] inserted, by path.
// It fails if an entry of the lists above matches nothing.
func Instrument(root string) (map[string]string, error) {
	files, matched := map[string]string{}, map[string]bool{}
	for _, dir := range packages {
		entries, err := os.ReadDir(filepath.Join(root, dir))
		if err != nil {
			return nil, fmt.Errorf("%w; %s", err, updateLists)
		}
		for _, e := range entries {
			if !strings.HasSuffix(e.Name(), ".go") || strings.HasSuffix(e.Name(), "_test.go") {
				continue
			}
			name := filepath.Join(dir, e.Name())
			src, err := os.ReadFile(filepath.Join(root, name))
			if err != nil {
				return nil, err
			}
			text, err := rewrite(filepath.ToSlash(name), string(src), matched)
			if err != nil {
				return nil, err
			}
			if text != string(src) {
				files[filepath.Join(root, name)], matched[dir] = text, true
			}
		}
	}
	for _, name := range slices.Concat(packages, delayedMethods, deadlineFuncs) {
		if !matched[name] {
			return nil, fmt.Errorf("%q has no site for a delay; %s", name, updateLists)
		}
	}
	return files, nil
}

const updateLists = "update the lists in internal/testing/delay/instrument.go"
