package service

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"syscall"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// How the process was started. The program may change all of it, and reading the settings
// removes the secret from the environment.
var (
	startArgs             = slices.Clone(os.Args)
	startEnv              = os.Environ()
	startDir, startDirErr = os.Getwd()
)

// Restart replaces the process with a new start of its program, after Run has returned
// cause, which matches node.ErrRejoin. The process keeps its ID, so a supervisor notices
// nothing. The node has already stopped its guard and released its files.
//
// Restart stops the delivery of signals to the channel, and returns nil if one has arrived.
// Otherwise it returns only if it fails.
func Restart(cause error, log *slog.Logger, signals chan os.Signal) error {
	log.Info("restarting to join the cluster as an empty node", "reason", cause)
	asynclog.Wait(log, asynclog.FlushTimeout)
	signal.Stop(signals) // a later signal ends the process, as it does at any start
	if len(signals) > 0 {
		return nil
	}
	return fmt.Errorf("%w; cannot restart in place (%v): start the program again", cause, execSelf())
}

// restartPath returns the program that a restart executes, or why there can be no restart.
func restartPath() (string, error) {
	if runtime.GOOS == "windows" {
		return "", errors.New("a process cannot replace itself on Windows")
	}
	if path := userfile.Consumed(); path != "" {
		// Without its config file, for example, the node would bootstrap a cluster of one.
		return "", fmt.Errorf("%s can be read only once", path)
	}
	path, err := os.Executable()
	return path, cmp.Or(err, startDirErr)
}

func execSelf() error {
	path, err := restartPath()
	if err != nil {
		return err
	}
	// In a deleted directory, the relative paths of the settings cannot name other files than before.
	if err := os.Chdir(startDir); err != nil && !workDirDeleted() {
		return err
	}
	return fmt.Errorf("exec %s: %w", path, syscall.Exec(path, startArgs, startEnv))
}

// ReenterStartDir returns to the path at which the process was started if its working directory has
// been deleted, so that relative paths name the files of the deploy that has replaced it.
func ReenterStartDir() {
	if workDirDeleted() {
		_ = os.Chdir(startDir) // if nothing is there, each relative path causes its own error
	}
}

func workDirDeleted() bool {
	_, err := os.Getwd()
	return errors.Is(err, fs.ErrNotExist)
}
