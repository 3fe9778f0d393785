package execrt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/guard"
)

// Spawner starts commands under a guard. Only *node.Node implements it.
type Spawner interface {
	Spawn(context.Context, guard.Spec) (*guard.Process, error)
}

// Config configures a Runtime.
type Config struct {
	// Spawner starts the commands. It is required.
	Spawner Spawner
	// Dir is a directory for the Runtime's exclusive use. New creates it with mode 0700 if
	// necessary, and removes its contents. Its file system must allow execution.
	Dir string
	// Addr is the value of MIW_ADDR. If empty, the variable is not set.
	Addr string
	// Env is the environment common to all commands, as KEY=VALUE. Nil means BaseEnv. The rest
	// of this process's environment is not passed on, because it may hold secrets.
	Env []string
	// StopBudget is the time between SIGTERM and SIGKILL when the lease is lost or the run has
	// stalled. Zero means the guard's setting.
	StopBudget time.Duration
	// KillTimeout is the time between SIGTERM and SIGKILL while the lease is still held. Zero
	// means the guard's setting.
	KillTimeout time.Duration

	_ struct{}
}

// baseEnv lists the variables that BaseEnv passes on.
var baseEnv = []string{
	"PATH", "HOME", "USER", "LOGNAME", "SHELL", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR",
}

// BaseEnv returns the variables of this process that most commands need: the search path, home
// and temporary directories, user, shell, locale, time zone and CA certificates.
func BaseEnv() []string {
	env := []string{} // not nil, which would mean the whole environment
	for _, key := range baseEnv {
		if v, set := os.LookupEnv(key); set {
			env = append(env, key+"="+v)
		}
	}
	return env
}

// Runtime is the "exec" runtime.
type Runtime struct {
	cfg Config

	mu     sync.Mutex
	images map[string]*image // guarded by mu: by digest
}

var _ worker.Runtime = (*Runtime)(nil)

// New returns a Runtime, after emptying cfg.Dir.
func New(cfg Config) (*Runtime, error) {
	if cfg.Spawner == nil {
		return nil, errors.New("runtime exec: Spawner is nil: set it to a node")
	}
	if cfg.Dir == "" {
		return nil, errors.New("runtime exec: Dir is empty: set a directory for executables")
	}
	dir, err := userpath.Abs(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("runtime exec: %w", err)
	}
	cfg.Dir = dir
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("runtime exec: %w", err)
	}
	left, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("runtime exec: %w", err)
	}
	for _, e := range left {
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return nil, fmt.Errorf("runtime exec: %w", err)
		}
	}
	if cfg.Env == nil {
		cfg.Env = BaseEnv()
	}
	return &Runtime{cfg: cfg, images: map[string]*image{}}, nil
}

// Name implements worker.Runtime.
func (r *Runtime) Name() string { return worker.RuntimeExec }

// Provides implements worker.Runtime.
func (r *Runtime) Provides() []string { return []string{worker.RuntimeExec} }

// Check implements worker.Runtime. It accepts every Spec, because any arguments and variables
// that the replicated state accepts are valid for a process.
func (r *Runtime) Check(worker.Spec) error { return nil }

// Load implements worker.Runtime.
func (r *Runtime) Load(ctx context.Context, p worker.Program) (worker.Unit, error) {
	img, err := r.acquireImage(ctx, p.Code)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(r.cfg.Dir, "work-*")
	if err != nil {
		return nil, errors.Join(worker.Errorf(worker.TypeLoadFailed, "create worker directory: %w", err), r.releaseImage(img))
	}
	return &unit{runtime: r, image: img, dir: dir}, nil
}

// env returns the environment of a run.
func (r *Runtime) env(run worker.Run) []string {
	vars := make(map[string]string)
	for _, v := range r.cfg.Env {
		key, value, _ := strings.Cut(v, "=")
		vars[key] = value
	}
	for key, value := range run.Env {
		vars[key] = value
	}
	vars["MIW_WORKER_ID"], vars["MIW_KEY"], vars["MIW_TOKEN"] = run.WorkerID, run.Key, fmt.Sprint(run.Token)
	for key, value := range map[string]string{"MIW_CONFIG": string(run.Config), "MIW_ADDR": r.cfg.Addr, stall.Variable: ""} {
		delete(vars, key)
		if value != "" {
			vars[key] = value
		}
	}
	env := make([]string, 0, len(vars))
	for key, value := range vars {
		env = append(env, key+"="+value)
	}
	slices.Sort(env)
	return env
}
