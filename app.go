package miwnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/app/route"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/node"
)

func init() {
	// The guard is a second process of this binary. Taking it over here, rather than in New,
	// keeps it from running main or TestMain.
	guard.Main()

	service.NewApp = func(s *service.Service, config any) any {
		return newApp(s, service.Config{Logger: s.Log}, config.(Config))
	}
}

// App is one replica of a service: a node, and the work that the replica declares. It is safe
// for concurrent use.
//
// Declare the work before calling Run. A declaration returns no error: Run reports all
// mistakes together and starts nothing. A declaration that comes too late makes Run shut down
// and report it.
type App struct {
	svc       *service.Service
	cfg       service.Config
	router    *route.Router
	listening chan struct{} // closed when the handlers can serve
	failed    chan struct{} // closed instead of listening if Run cannot start
	admin     http.Handler  // requires a token; set before listening is closed
	returned  chan struct{} // closed when Run has returned

	around        func(context.Context, RunInfo, func(context.Context) error) error // may be nil
	routeDefaults RouteConfig

	mu         sync.Mutex
	ran        bool
	errs       []error
	declared   map[declaration]bool
	schedules  []schedule.Definition
	funcs      map[string]func(context.Context, WorkerRun) error
	apiOptions []api.Option
}

// New returns an App. It locks the data directory, which stays locked until Run returns.
// Without options, the App is a cluster of one node that only this machine can reach.
//
//	miwnode.New(miwnode.FromEnv(), func(c *miwnode.Config) { c.Logger = logger })
//
// New reports all configuration errors at once. It also fails if the data directory is in use or
// cannot be opened; see [node.New].
func New(options ...func(*Config)) (*App, error) {
	c, err := applyOptions(options)
	if err != nil {
		return nil, err
	}
	cfg, warnings, err := configure(c)
	if err != nil {
		return nil, err
	}
	svc, err := service.New(cfg, coord.StuckConfig{})
	if err != nil {
		return nil, err
	}
	for _, warning := range warnings {
		svc.Log.Warn(warning)
	}
	return newApp(svc, cfg, c), nil
}

// newApp returns an App on svc, which has cfg. It takes from c the fields that do not concern svc.
func newApp(svc *service.Service, cfg service.Config, c Config) *App {
	a := &App{
		svc: svc, cfg: cfg, router: route.New(svc.Cluster, svc.Node, svc.Log), around: c.Around, routeDefaults: c.Route,
		listening: make(chan struct{}), failed: make(chan struct{}), returned: make(chan struct{}),
		declared: map[declaration]bool{}, funcs: map[string]func(context.Context, WorkerRun) error{},
	}
	svc.AroundWorker = func(ctx context.Context, r WorkerRun, run coord.Func) error {
		return a.call(ctx, RunInfo{Kind: "worker", Name: r.Name, Lease: r.Lease}, run)
	}
	return a
}

// Node returns the App's node, for its status, readiness and membership. For example, its ReadyErr
// method returns nil if the replica is ready, and otherwise the reason. Do not call its Run.
func (a *App) Node() *node.Node { return a.svc.Node }

// Cluster returns the node for use with package coord. Unlike calls on [App.Node], calls on it are
// observed and checked under miwtest.
func (a *App) Cluster() coord.Cluster { return a.svc.Cluster }

// Logger returns the App's logger, which has the node's ID as an attribute.
func (a *App) Logger() *slog.Logger { return a.svc.Log }

// Run runs the node and the declared work until ctx is done or the node leaves its cluster.
// It then drains the work, hands over the leases and the node's vote, stops serving the API
// and returns nil. The program must not exit before that.
//
// Run returns an error if a declaration is invalid, if the node cannot start or continue, or
// if the restart policy of a singleton gives up. By default, work that fails is retried.
// After an error that matches [ErrRejoin], start the program again on the same data directory.
//
// Run does not handle SIGINT or SIGTERM; see [App.Main]. It can be called only once.
func (a *App) Run(ctx context.Context) error { return a.run(ctx, nil) }

// Main is like Run, for a program that has nothing else to shut down. It runs until SIGINT or
// SIGTERM, and returns after the graceful shutdown. A second signal exits immediately. SIGHUP
// does not end the program. If Run would return an error, Main prints it to standard error and
// exits with code 1. Under systemd, Main reports when the node is ready.
//
// After [ErrRejoin], Main instead restarts the program in place, with the arguments,
// environment and working directory that it was started with. Deferred calls do not run.
func (a *App) Main() {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	service.SurviveHangups(a.svc.Log)
	err := a.run(context.Background(), signals)
	if errors.Is(err, ErrRejoin) {
		err = service.Restart(err, a.svc.Log, signals)
	}
	if err != nil {
		asynclog.Within(asynclog.FlushTimeout, func() { fmt.Fprintln(os.Stderr, "miwnode:", err) })
		os.Exit(1)
	}
}

func (a *App) run(ctx context.Context, signals <-chan os.Signal) error {
	a.mu.Lock()
	again := a.ran
	a.ran = true // the declarations no longer change
	a.mu.Unlock()
	if again {
		return node.ErrAlreadyRun
	}
	defer close(a.returned)
	defer asynclog.Flush(a.cfg.Logger)
	defer a.router.Stop()
	if err := a.listen(); err != nil {
		a.svc.Close()
		close(a.failed)
		return err
	}
	close(a.listening)
	if signals != nil || a.cfg.NotifySystemd {
		a.svc.NotifySystemd(os.Getenv(service.NotifyVariable)) // stays set: the program may use the watchdog
	}
	return a.svc.Run(a.router.NewContext(ctx), signals)
}

// awaitRun makes a call about key wait for Run.
func (a *App) awaitRun(ctx context.Context, key string) error {
	if syncutil.IsClosed(a.listening) {
		return nil
	}
	defer usercode.WarnBeforeRun(a.svc.Log, a.listening, key)()
	select {
	case <-a.listening:
		return nil
	case <-a.failed:
		return fmt.Errorf("%w: Run has failed", ErrClosing)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

var errReturned = fmt.Errorf("%w: Run has returned", ErrClosing)

// catchUp waits for Run, and until the local replica has every change that has completed.
func (a *App) catchUp(ctx context.Context, key string) error {
	if err := a.awaitRun(ctx, key); err != nil {
		return err
	}
	if syncutil.IsClosed(a.returned) {
		return errReturned
	}
	return a.svc.Cluster.Barrier(ctx)
}

// await calls done, now and after each change of the topics, until it returns true.
func (a *App) await(ctx context.Context, done func() bool, topics ...string) error {
	wake, stop := a.svc.Cluster.Watch(topics...)
	defer stop()
	for !done() {
		select {
		case <-wake:
		case <-a.returned:
			return errReturned
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// listen checks the declarations, passes them to the service and binds the sockets.
func (a *App) listen() error {
	if err := errors.Join(append(a.errs, a.checkKeys()...)...); err != nil {
		return err
	}
	if err := a.svc.SetSchedules(a.schedules); err != nil {
		return err
	}
	a.addFuncRuntime()
	if err := a.svc.Listen(a.apiOptions...); err != nil {
		return settings.WithoutFlags(err)
	}
	return a.openAdmin()
}
