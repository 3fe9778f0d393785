package server

import (
	"errors"
	"io"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/cli"
)

// startConfig is the parsed form of the settings.
type startConfig struct {
	service.Config
	singletons []singleton
	groups     []groupFile
	crontabs   []crontabFile
	// stallTimeout applies to singletons, and to workloads whose file gives none.
	stallTimeout time.Duration
	// socket is MIW_ADDR. It is resolved at the start, while the working directory exists.
	socket string

	settings settings.Values
	valid    bool     // build found no error
	notes    []error  // about the commands and labels
	unknown  []string // warnings about unknown variables
}

// singleton is a command that runs on exactly one node.
type singleton struct {
	key  string
	argv []string
}

// build converts the settings to a startConfig. It reports all errors at once, each with
// the setting and its origin.
func build(s settings.Values, stderr io.Writer) (startConfig, error) {
	b := settings.NewBuilder(s)
	var c startConfig
	b.Apply(&c.Config, stderr)
	c.singletons = parseSingletons(b)
	c.stallTimeout = readStallTimeout(b)
	c.groups = readGroups(b)
	c.crontabs = readCrontabs(b, nil, c.inCluster())
	if err := checkSchedulesGroup(c.groups, c.singletons, c.crontabs); err != nil {
		b.Errs.Add(err)
	}
	c.Config = c.WithDefaults()
	c.socket = cli.SocketPath(c.Node.DataDir)
	b.Validate(c.Config)
	c.settings, c.valid, c.notes = s, b.Err() == nil, b.Notes.List
	return c, b.Err()
}

// inCluster reports whether the node is set up to have peers.
func (c startConfig) inCluster() bool { return len(c.Node.Join) > 0 || c.Node.BootstrapExpect > 1 }

// warnings describes settings that are valid but probably unintended.
func (c startConfig) warnings() []string {
	all := slices.Concat(c.unknown, c.settings.Warnings(c.Config))
	var missing settings.Summary
	checked := map[string]bool{}
	for _, g := range c.groups {
		for _, w := range g.workloads {
			if checked[w.argv[0]] {
				continue
			}
			checked[w.argv[0]] = true
			if err := cli.CheckCommand(w.argv); err != nil {
				missing.Addf(g.path, "%s: workload %s: %v", g.path, w.key, err)
			}
		}
	}
	for _, note := range slices.Concat(c.notes, missing.List) {
		all = append(all, note.Error())
	}
	return all
}

// checkHost reports problems that depend on this host: commands that cannot be run, and
// anything that start would reject only after build.
func (c startConfig) checkHost() error {
	var errs settings.Summary
	if c.valid {
		errs.List = c.preflight()
	}
	for _, s := range c.singletons {
		if err := cli.CheckCommand(s.argv); err != nil {
			errs.Addf("singleton", "--singleton %s: %w", s.key, err)
		}
	}
	return errors.Join(errs.List...)
}

func parseSingletons(b *settings.Builder) []singleton {
	var all []singleton
	seen := map[string]bool{}
	for _, s := range b.Values["singleton"].Values {
		key, line, ok := strings.Cut(s, "=")
		if !ok {
			b.Errorf("singleton", "is %q: it must be key=CMD", s)
			continue
		}
		if err := cli.CheckKey(key); err != nil {
			b.Errorf("singleton", "is %.60q: %w", s, err)
			continue
		}
		argv, note, err := cli.ParseCommand(line)
		switch {
		case err != nil:
			b.Errorf("singleton", "%s: %w", key, err)
		case len(argv) == 0:
			b.Errorf("singleton", "%s has no command: use %s='CMD ARG…'", key, key)
		case seen[key]:
			b.Errorf("singleton", "sets the key %q twice", key)
		case note != "":
			b.Notef("singleton", "%s: %s", key, note)
		}
		if strings.ContainsFunc(key, unicode.IsSpace) {
			b.Notes.Addf("key", "the key %q contains white space", key)
		}
		seen[key] = true
		all = append(all, singleton{key, argv})
	}
	return all
}
