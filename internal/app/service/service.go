// Package service runs a node together with its HTTP API, planner, singletons, groups,
// schedules and workers, and stops them in the right order. "miwnode start" and package
// miwnode are both built on it.
package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/platform/sockerr"
	"github.com/miwnode/miwnode/node"
)

// ErrShuttingDown refuses a change that comes too late to take effect.
var ErrShuttingDown = errors.New("the node is shutting down")

// artifactDir is the subdirectory of the data directory that holds the code of workers.
const artifactDir = "artifacts"

// Service is a node and the work that runs on it. Declare the work, then call Listen and
// Run. Groups and schedules can also change during Run, from any goroutine.
type Service struct {
	Node *node.Node
	// Cluster is what all work uses: Node, or miwtest's wrapper of it.
	Cluster worker.Cluster
	// Catalog changes workers. Listen replaces it if the node runs them.
	Catalog api.Catalog
	// Log has the node's ID as an attribute.
	Log *slog.Logger
	// NeedsSocket makes Listen fail, instead of warn, where Unix sockets are not supported.
	NeedsSocket bool
	// AroundWorker becomes worker.Config.Around.
	AroundWorker func(context.Context, worker.Run, coord.Func) error

	cfg       Config
	stuck     coord.StuckConfig
	simulated bool            // miwtest runs the node; there are no sockets
	store     *artifact.Store // nil before OpenStore
	runtimes  []worker.Runtime
	metrics   *workerMetrics
	scheduler *schedule.Scheduler
	failed    chan error // holds the first error that stops the service
	onces     []once
	unblocked chan struct{} // closed when all onces are done

	declaredWorkers []worker.Spec

	// Set by Listen.
	apiOptions []api.Option
	servers    []*api.Server // that of the API comes first
	opened     []io.Closer   // runtimes

	tasks   sync.WaitGroup
	mu      sync.Mutex
	ctx     context.Context // of the tasks; nil before Run
	pending []func(context.Context)
	groups  map[string]membership
}

// New creates the node, which locks its data directory. cfg must have its defaults applied.
// stuck applies to all work.
func New(cfg Config, stuck coord.StuckConfig) (*Service, error) {
	n, err := node.New(cfg.Node)
	if err != nil {
		return nil, err
	}
	s := newService(n, n, cfg, stuck)
	if err := s.OpenStore(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// NewSimulated returns a Service on a node that miwtest runs. c wraps n.
func NewSimulated(c worker.Cluster, n *node.Node, log *slog.Logger) *Service {
	s := newService(c, n, Config{Logger: log}, coord.StuckConfig{})
	s.simulated = true
	return s
}

// NewApp returns a *miwnode.App for a simulated Service and a miwnode.Config. Package miwnode
// sets it for miwtest, so that it need not export a constructor.
var NewApp func(s *Service, config any) any

func newService(c worker.Cluster, n *node.Node, cfg Config, stuck coord.StuckConfig) *Service {
	log := cfg.Logger.With("node", n.ID())
	return &Service{
		Node: n, Cluster: c, Catalog: worker.NewClient(c), Log: log, cfg: cfg, stuck: stuck,
		metrics: newWorkerMetrics(), failed: make(chan error, 1), unblocked: make(chan struct{}), groups: map[string]membership{},
		scheduler: schedule.New(c, schedule.Config{Logger: log, Stuck: stuck}),
	}
}

// Simulated reports whether miwtest runs the node.
func (s *Service) Simulated() bool { return s.simulated }

// Close releases the sockets and the data directory of a Service on which Run is not called.
func (s *Service) Close() {
	s.closeRuntimes()
	for _, server := range s.servers {
		_ = server.Close() // a leftover socket is replaced at the next start
	}
	if !s.simulated {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = s.Node.Run(ctx) // starts nothing
	}
}

// Listen ends the declarations and binds the sockets of the API and the probes.
func (s *Service) Listen(opts ...api.Option) error {
	workerOptions, err := s.openWorkers()
	if err != nil {
		return err
	}
	s.apiOptions = slices.Concat(workerOptions, opts, []api.Option{api.WithLogger(s.cfg.Logger)})
	if s.simulated {
		return nil
	}
	server, err := s.newAPIServer()
	if err != nil {
		return err
	}
	s.servers = []*api.Server{server}
	if s.cfg.HealthAddr != "" {
		health, err := api.NewHealthServer(s.Node, s.cfg.HealthAddr, s.APIOptions()...)
		if err != nil {
			s.servers = nil
			return errors.Join(fmt.Errorf("--health-addr: %w", err), server.Close())
		}
		s.servers = append(s.servers, health)
	}
	return nil
}

// newAPIServer binds the API. It omits the Unix socket if the kernel or the file system has no such
// sockets, unless commands or other users are meant to connect to it.
func (s *Service) newAPIServer() (*api.Server, error) {
	cfg, opts := s.cfg.API, append(s.APIOptions(), api.WithMaxConnections(s.cfg.MaxAPIConnections))
	server, err := api.NewServer(s.Node, cfg, opts...)
	op, ok := errors.AsType[*net.OpError](err)
	if !ok || op.Net != "unix" || !sockerr.Is(op, syscall.EAFNOSUPPORT, syscall.EOPNOTSUPP) {
		return server, err
	}
	if s.NeedsSocket || cfg.SocketGroup != "" || cfg.SocketMode != 0 {
		return nil, fmt.Errorf("%w; commands and local clients need this socket: allow AF_UNIX, or move the data directory to a file system that supports sockets", err)
	}
	s.Log.Warn("no local socket, because the system or the data directory does not support one: the CLI can reach this node only over TCP (--api, MIW_API)", "error", err)
	cfg.Socket = ""
	return api.NewServer(s.Node, cfg, opts...)
}

// APIOptions returns the options for another handler of the API. It is valid after Listen.
func (s *Service) APIOptions() []api.Option { return slices.Clone(s.apiOptions) }

// API returns the server of the API. It is valid after Listen, unless the Service is simulated.
func (s *Service) API() *api.Server { return s.servers[0] }

// Run runs the node and the work until ctx is done, a signal arrives, the node leaves its
// cluster or something fails. The work and the node then drain together, and the API is
// served until both have stopped. A second signal exits the process. signals may be nil.
//
// An error that matches node.ErrRejoin asks for [Restart]. Run does not return it if
// ctx or a signal has asked for a shutdown.
func (s *Service) Run(ctx context.Context, signals <-chan os.Signal) error {
	defer s.closeRuntimes()
	planner, err := coord.NewPlanner(s.Cluster, func(c *coord.PlannerConfig) { c.Logger = s.cfg.Logger })
	if err != nil {
		return err
	}
	s.goLogged("planner for HTTP members stopped", planner.Run)
	s.Go(s.runOnces)
	s.goLogged("scheduler stopped", func(ctx context.Context) error {
		name := ""
		if s.scheduler.InUse() {
			name = fsm.SchedulesGroup
		}
		if !s.awaitOnces(ctx, name) {
			return nil
		}
		return s.scheduler.Run(ctx)
	})

	caller := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	apiCtx, stopAPI := context.WithCancel(context.WithoutCancel(ctx))
	defer stopAPI()
	var failure error
	var signaled bool
	var background sync.WaitGroup
	background.Go(func() { signaled = s.awaitSignals(signals, cancel, apiCtx.Done()) })
	if signals != nil { // the service is in charge of the process
		background.Go(func() { followMemoryLimits(os.DirFS("/sys/fs/cgroup"), apiCtx.Done()) })
		if _, err := restartPath(); err == nil {
			s.Node.SetRestartsInPlace()
		}
	}
	background.Go(func() {
		select {
		case failure = <-s.failed:
			cancel()
		case <-apiCtx.Done():
		}
	})
	for _, server := range s.servers {
		background.Go(func() {
			if err := server.Run(apiCtx); err != nil {
				s.Log.Error("API server stopped", "error", err)
				s.Fail(err)
			}
		})
	}

	s.mu.Lock()
	s.ctx = ctx
	for _, task := range s.pending {
		s.goLocked(task)
	}
	s.pending = nil
	s.mu.Unlock()

	if s.simulated {
		<-ctx.Done()
	} else if err = s.Node.Run(ctx); errors.Is(err, context.Canceled) {
		err = nil
	}
	s.mu.Lock()
	cancel() // under the lock, so that no task is added during Wait
	s.mu.Unlock()
	s.tasks.Wait()
	stopAPI()
	background.Wait()
	if errors.Is(err, node.ErrRejoin) && (signaled || caller.Err() != nil) {
		err = nil // the node rejoins at its next start
	}
	return cmp.Or(err, failure)
}

// Fail makes Run shut down gracefully and return err. Only the first error is kept.
func (s *Service) Fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}

// ShuttingDown reports whether Run is stopping the work or has returned.
func (s *Service) ShuttingDown() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ctx != nil && s.ctx.Err() != nil
}

// Go runs task during Run, which cancels its context and waits for it. A task that is added
// during the shutdown does not run.
func (s *Service) Go(task func(context.Context)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.goLocked(task)
}

func (s *Service) goLocked(task func(context.Context)) {
	if ctx := s.ctx; ctx == nil {
		s.pending = append(s.pending, task)
	} else if ctx.Err() == nil {
		s.tasks.Go(func() { task(ctx) })
	}
}

// GoAfterOnces is like Go, but task starts only when all onces are done.
func (s *Service) GoAfterOnces(task func(context.Context)) {
	s.Go(func(ctx context.Context) {
		if s.awaitOnces(ctx, "") {
			task(ctx)
		}
	})
}

// goLogged is like Go, and logs the task's error with msg.
func (s *Service) goLogged(msg string, task func(context.Context) error) {
	s.Go(func(ctx context.Context) {
		if err := task(ctx); err != nil {
			s.Log.Error(msg, "error", err)
		}
	})
}
