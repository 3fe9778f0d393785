package execrt

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/app/builtin"
	"github.com/miwnode/miwnode/internal/base/userpath"
)

// Default returns the runtime as "miwnode start" configures it, for a miwnode.App:
//
//	app.AddRuntime(execrt.Default())
//
// Commands run under the App's guard in the subdirectory "run" of its data directory, and MIW_ADDR
// is its socket. A replica that cannot run commands, as on macOS, on a noexec mount or under
// miwtest, logs a warning and leaves them to the other replicas.
func Default() worker.Runtime { return &builtin.Runtime{Kind: worker.RuntimeExec, Open: open} }

func open(h builtin.Host) (worker.Runtime, error) {
	err := errors.New("the node is simulated")
	if h.Spawner != nil {
		err = builtin.GuardAvailable()
	}
	if err != nil {
		h.Log.Warn("this node cannot run exec workers", "error", "commands are refused without a guard: "+err.Error())
		return nil, nil
	}
	addr, err := userpath.Abs(h.Socket)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(h.DataDir, "run")
	r, err := New(Config{Spawner: h.Spawner, Dir: dir, Addr: addr, StopBudget: h.StopBudget, KillTimeout: h.KillTimeout})
	if err == nil && forbidsExec(dir) {
		h.Log.Warn("this node cannot run exec workers: allow execution in its data directory (noexec, NoExecPaths), or set --workers=false", "dir", dir)
		return nil, nil
	}
	return r, err
}

// forbidsExec reports whether the files in dir cannot be executed, as on a noexec mount.
func forbidsExec(dir string) bool {
	probe := filepath.Join(dir, "probe")
	if os.WriteFile(probe, nil, 0o700) != nil {
		return false // a full disk, for example, is reported elsewhere and may recover
	}
	defer os.Remove(probe)
	_, err := exec.LookPath(probe)
	return errors.Is(err, os.ErrPermission)
}
