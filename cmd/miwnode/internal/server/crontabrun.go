package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/crontab"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/command"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/guard"
)

// setCrontabs makes the entries of files the schedules of the node.
func setCrontabs(svc *service.Service, files []crontabFile, cfg startConfig) error {
	var defs []schedule.Definition
	for _, f := range files {
		for _, e := range f.entries {
			c := newCommand(svc.Node, singleton{fsm.WorkloadKey(fsm.SchedulesGroup, e.Name), []string{cronShell(e), "-c", e.Command}}, cfg)
			d := e.Definition
			d.RunsCommand = true
			d.Func = func(ctx context.Context, r schedule.Run) error { return c.runEntry(ctx, e, r) }
			defs = append(defs, d)
		}
	}
	return svc.SetSchedules(defs)
}

// cronShell ignores the node's SHELL, which is the login shell of whoever started it.
func cronShell(e crontab.Entry) string { return cmp.Or(e.Getenv("SHELL"), "/bin/sh") }

func cronPath(e crontab.Entry) string {
	return cmp.Or(e.Getenv("PATH"), os.Getenv("PATH"), "/usr/bin:/bin")
}

// cronDir returns the directory in which the command of e starts. As in cron, that is HOME. It
// is "", the node's working directory, for a user without a home directory.
func cronDir(e crontab.Entry) string {
	if home := e.Getenv("HOME"); home != "" {
		return home
	}
	if info, err := os.Stat(os.Getenv("HOME")); err != nil || !info.IsDir() {
		return ""
	}
	return os.Getenv("HOME")
}

// runEntry runs the command of a crontab entry once. The error is stored in the cluster, so it does
// not quote the command.
func (c *declaredCommand) runEntry(ctx context.Context, e crontab.Entry, r schedule.Run) error {
	spec := guard.Spec{
		Dir: cronDir(e), Env: append([]string{"SHELL=" + cronShell(e), "MIW_DUE=" + r.Due.UTC().Format(time.RFC3339Nano)}, e.Env...),
		Linger: backgroundLinger,
	}
	if e.Input != "" {
		stdin, w, err := os.Pipe()
		if err != nil {
			return err
		}
		defer stdin.Close()
		go func() {
			defer w.Close()
			_, _ = io.WriteString(w, e.Input) // fails if the command does not read it all
		}()
		spec.Stdin = stdin
	}
	// The command does not see a drain, so it may finish until ctx is done.
	err := c.execute(ctx, r.Lease, spec, nil, nil)
	if _, ran := errors.AsType[*command.ExitError](err); err != nil && !ran {
		return fmt.Errorf("cannot run the command: %w", err)
	}
	return err
}

// backgroundLinger is in effect unlimited. Cron lets a background job finish, so it is part of
// the run here.
const backgroundLinger = 10 * 365 * 24 * time.Hour
