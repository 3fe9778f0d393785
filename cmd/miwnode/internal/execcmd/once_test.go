package execcmd

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/cli"
)

// A service manager may signal exec only after the command has exited.
func TestExecOnce_LateSignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals := make(chan os.Signal, 1)
		time.AfterFunc(150*time.Millisecond, func() { signals <- syscall.SIGTERM })
		if err := new(execution).markDone(t.Context(), nil, nil, signals); cli.ExitCodeOf(err) != 143 {
			t.Errorf("got %v, want exit code 143", err)
		}
	})
}
