package server

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// crontabFile is a file of --crontab.
type crontabFile struct {
	path    string
	blank   bool // it has not even a comment
	entries []crontab.Entry
}

func findCrontab(files []crontabFile, path string) (crontabFile, bool) {
	if i := slices.IndexFunc(files, func(f crontabFile) bool { return f.path == path }); i >= 0 {
		return files[i], true
	}
	return crontabFile{}, false
}

// readCrontabs reads the files of --crontab and checks the names of their entries. A pipe can be read
// only once, so if it is among the files in use, its entries are taken from there.
func readCrontabs(b *settings.Builder, inUse []crontabFile, inCluster bool) []crontabFile {
	var files []crontabFile
	setting, room := b.Values["crontab"], fsm.MaxWorkloads
	for i, path := range setting.Values {
		if slices.Contains(setting.Values[:i], path) {
			b.Errorf("crontab", "names %s twice", path)
			continue
		}
		if f, ok := findCrontab(inUse, path); ok && isPipe(path) {
			files, room = append(files, crontabFile{path: path, entries: f.entries}), room-len(f.entries)
			continue
		}
		text, err := userfile.Read(path)
		if err != nil {
			b.Errs.Add(fmt.Errorf("%s: %w", setting.Origin, err))
			continue
		}
		errsBefore := b.Errs.Total
		errorf := func(line int, format string, args ...any) {
			b.Errs.AddAt(setting.Origin+" "+path, line, format, args...)
		}
		notef := func(line int, format string, args ...any) { b.Notes.AddAt(path, line, format, args...) }
		f := crontabFile{path: path, blank: userfile.IsBlank(text), entries: crontab.Parse(string(text), room, errorf, notef)}
		if room -= len(f.entries); room < 0 {
			break
		}
		if len(f.entries) == 0 && b.Errs.Total == errsBefore {
			b.Notes.Add(fmt.Errorf("%s has no entries", path))
		}
		checkEntriesOnHost(f.entries, errorf, notef)
		files = append(files, f)
	}
	if room < 0 {
		b.Errorf("crontab", "has too many entries: a cluster can have at most %d schedules", fsm.MaxWorkloads)
	}
	checkNames(b, files, inCluster)
	return files
}

// checkSchedulesGroup refuses a group or singleton that would take the place of the crontabs'
// schedules. Without a crontab the names are allowed.
func checkSchedulesGroup(groups []groupFile, singletons []singleton, crontabs []crontabFile) error {
	for _, s := range singletons {
		if strings.HasPrefix(s.key, fsm.SchedulesGroup+"/") && len(crontabs) > 0 {
			return fmt.Errorf("the key of the singleton %q begins with %s/, which --crontab needs: rename the singleton", s.key, fsm.SchedulesGroup)
		}
	}
	if i := slices.IndexFunc(groups, func(g groupFile) bool { return g.name == fsm.SchedulesGroup }); i >= 0 && len(crontabs) > 0 {
		return fmt.Errorf("%s defines the group %q, which --crontab needs: rename the group", groups[i].path, fsm.SchedulesGroup)
	}
	return nil
}

// checkEntriesOnHost reports what depends on the users, programs, variables and time zone of this host.
func checkEntriesOnHost(entries []crontab.Entry, errorf, notef crontab.Reporter) {
	checkZone(entries, errorf)
	for _, v := range os.Environ() {
		name, value, _ := strings.Cut(v, "=")
		if !strings.HasPrefix(name, crontab.OptionPrefix) || value == "" {
			continue
		}
		if i := slices.IndexFunc(entries, func(e crontab.Entry) bool { return e.Getenv(name) == "" }); i >= 0 {
			notef(entries[i].Line, "%.60q has no effect in the node's environment: set it in the crontab, above the entry", name)
		}
	}
	checked := map[[6]any]bool{}
	for _, e := range entries {
		program, hasArgs := e.Program()
		shell, dir, path := cronShell(e), cronDir(e), cronPath(e)
		searches := e.SearchesPath(shell)
		key := [6]any{program, hasArgs, searches, shell, dir, path}
		if checked[key] {
			continue
		}
		checked[key] = true
		if info, err := os.Stat(dir); dir != "" && (err != nil || !info.IsDir()) {
			notef(e.Line, "the command cannot start in HOME, because %s is not a directory", dir)
		} else if err := findProgram(shell, dir, path); err != nil {
			notef(e.Line, "the shell %v", err)
		} else if err := findProgram(program, dir, path); err != nil && strings.Contains(program, "/") {
			notef(e.Line, "%v (commands start in HOME)", err)
		} else if err != nil && hasArgs && isUser(program) {
			errorf(e.Line, "%s", crontab.UserColumn(program))
			delete(checked, key)
		} else if err != nil && searches && hasArgs {
			// This is no error, because it may be a program that is installed later.
			notef(e.Line, "%v, so the command will fail: if it is the user column of a system crontab, remove it; otherwise install the program or set PATH", err)
		} else if err != nil && searches {
			notef(e.Line, "%v, so the command will fail: install the program or set PATH", err)
		}
	}
}

func isUser(name string) bool {
	_, err := user.Lookup(name)
	return err == nil
}

// findProgram returns an error unless a shell in dir, with the given PATH, could run program.
func findProgram(program, dir, path string) error {
	check := func(file string) error {
		if !filepath.IsAbs(file) {
			file = cmp.Or(dir, ".") + "/" + file
		}
		file, _ = userpath.Abs(file) // fails only without a working directory, and so does the check
		return cli.CheckCommand([]string{file})
	}
	if strings.Contains(program, "/") {
		return check(program)
	}
	if program == "" || slices.ContainsFunc(filepath.SplitList(path), func(d string) bool { return check(cmp.Or(d, ".")+"/"+program) == nil }) {
		return nil
	}
	return errors.New(program + " is not in PATH")
}
