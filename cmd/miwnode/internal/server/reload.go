package server

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/config/credential"
)

// reloader applies changed files to a running node at SIGHUP. Each credential, the config file,
// the set of group files and the set of crontabs succeed or fail on their own, so that a mistake
// in a group file cannot delay the removal of a token.
type reloader struct {
	hangups <-chan os.Signal
	// configFile is the path of --config, or "". resolve reads it again.
	configFile string
	resolve    func() (settings.Values, error)

	// Set by runNode.
	started startConfig // what the node was started with
	service *service.Service
	groups  *groupService
	log     *slog.Logger
	failed  atomic.Bool // the last reload found an invalid file

	settings   settings.Values // the last valid ones
	groupFiles []groupFile     // in use
	crontabs   []crontabFile   // in use
}

var descReloadFailed = metric.Gauge("miw_config_reload_failed", "1 if the last SIGHUP found an invalid file, whose previous contents are in use.")

func (r *reloader) collect(out metric.Scrape) { out.AddBool(descReloadFailed, r.failed.Load()) }

// run reloads at each SIGHUP until done is closed.
func (r *reloader) run(done <-chan struct{}) {
	r.settings, r.groupFiles, r.crontabs = r.started.settings, r.started.groups, r.started.crontabs
	for {
		select {
		case <-r.hangups:
			r.reload()
		case <-done:
			return
		}
	}
}

// reload logs each failure, and then one line with the changes.
func (r *reloader) reload() {
	service.ReenterStartDir()
	defer collectEagerly()()
	var changes []string
	failures := 0
	for _, step := range []struct {
		what   string
		reload func() (changes []string, err error)
	}{
		{"secret", (*credential.Reloader[credential.Keys])(r.started.Node.Secret).Reload},
		{"gossip key", (*credential.Reloader[credential.Keys])(r.started.Node.GossipKeys).Reload},
		{"TLS certificate", (*credential.Reloader[credential.Certificate])(r.started.Node.TLS).Reload},
		{"API credentials", r.service.API().Reload},
		{"config file", r.reloadSettings},
		{"group files", r.reloadGroups},
		{"crontabs", r.reloadCrontabs},
	} {
		changed, err := step.reload()
		changes = append(changes, changed...)
		if errors.Is(err, service.ErrShuttingDown) {
			r.log.Info("not reloading the " + step.what + ": " + err.Error())
		} else if err != nil {
			failures++
			r.log.Error("cannot reload the "+step.what+", keeping the previous settings", "error", err)
		}
	}
	r.failed.Store(failures > 0)
	if names := settings.NeedRestart(r.started.settings, r.settings); len(names) > 0 {
		r.log.Warn("changed settings take effect only after a restart", "settings", strings.Join(names, ","))
	}
	if changes == nil {
		changes = []string{"nothing"}
	}
	r.log.Info("reload finished", "changed", strings.Join(changes, "; "), "errors", failures)
}

// reloadSettings reads the config file. Of its settings, only the lists of group files and
// crontabs take effect, so it reports no changes itself.
func (r *reloader) reloadSettings() ([]string, error) {
	if r.configFile == "" || isPipe(r.configFile) {
		return nil, nil
	}
	next, err := r.resolve()
	if err != nil {
		return nil, err
	}
	if r.settings.UsesFile() && !next.UsesFile() { // otherwise a truncated file would stop every group
		return nil, fmt.Errorf("%s has no settings any more: restart the node to run without them", r.configFile)
	}
	if _, err := build(next.WithoutFiles(), io.Discard); err != nil {
		return nil, err
	}
	r.settings = next
	return nil, nil
}

// reloadGroups applies all group files or none, because a group may have moved from one file to
// another. The groups that came from a pipe stay as they are.
func (r *reloader) reloadGroups() ([]string, error) {
	list := r.settings["group"]
	var piped []groupFile
	var paths []string
	for _, path := range list.Values {
		if !isPipe(path) {
			paths = append(paths, path)
			continue
		}
		kept := slices.DeleteFunc(slices.Clone(r.groupFiles), func(f groupFile) bool { return f.path != path })
		if len(kept) == 0 {
			return nil, fmt.Errorf("%s is not a regular file: restart the node to read it", path)
		}
		piped = append(piped, kept...)
	}
	list.Values = paths
	b := settings.NewBuilder(settings.Values{"group": list})
	files := append(readGroups(b), piped...)
	cfg := startConfig{groups: files, notes: b.Notes.List}
	if err := errors.Join(append(b.Errs.List, cfg.checkGuard(), checkSchedulesGroup(files, r.started.singletons, r.crontabs))...); err != nil {
		return nil, err
	}
	changes, err := r.groups.update(files)
	if err != nil {
		return changes, err
	}
	r.groupFiles = files
	if len(changes) > 0 {
		cfg.logWarnings(r.log)
	}
	return changes, nil
}

// collectEagerly makes the garbage collector keep the heap close to its live size, until restore is called.
// The limits on users' files bound what is live while they are parsed, and the default would double that.
func collectEagerly() (restore func()) {
	previous := debug.SetGCPercent(10)
	return func() {
		debug.FreeOSMemory() // otherwise the next cycle would be paced by the size of the files
		debug.SetGCPercent(previous)
	}
}

// isPipe reports whether path is a pipe or a device, which can be read only once.
func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir()
}
