package miwnode_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/miwnode/miwnode"
)

// newExampleApp returns a cluster of one node in a temporary directory, and a function that
// removes the directory. A deployed service calls miwnode.New(miwnode.FromEnv()) instead.
func newExampleApp() (app *miwnode.App, cleanup func()) {
	dir, err := os.MkdirTemp("", "miwnode")
	if err != nil {
		log.Fatal(err)
	}
	app, err = miwnode.New(func(c *miwnode.Config) {
		c.Node.DataDir, c.Logger = dir, slog.New(slog.DiscardHandler)
	})
	if err != nil {
		log.Fatal(err)
	}
	return app, func() { os.RemoveAll(dir) }
}

// runUntil runs app until f has returned.
func runUntil(app *miwnode.App, f func(ctx context.Context)) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		f(ctx)
	}()
	if err := app.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// printNext runs app until its work has sent n lines, and prints them.
func printNext(app *miwnode.App, lines <-chan string, n int) {
	runUntil(app, func(context.Context) {
		for range n {
			fmt.Println(<-lines)
		}
	})
}

func ExampleApp_Singleton() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		lines <- "holding " + l.Key()
		for l.Sleep(ctx, time.Hour) { // false on a deploy, or when the lease is lost
			log.Println("sending mail with fencing token", l.Token())
		}
		return nil
	}, func(c *miwnode.SingletonConfig) { c.StallTimeout = time.Minute })

	printNext(app, lines, 1)
	// Output: holding mailer
}

func ExampleApp_Once() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Once("migrate-v2", func(ctx context.Context, l *miwnode.Lease) error {
		lines <- "migrating"
		return nil
	})
	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		lines <- "sending mail" // only after the migration has succeeded
		return nil
	})

	printNext(app, lines, 2)
	// Output:
	// migrating
	// sending mail
}

// Each tenant reports the rows that it has synchronized, so that the replicas get equal numbers of
// rows instead of equal numbers of tenants.
func ExampleApp_Group_load() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)
	tenants := []string{"acme"}
	syncTenant := func(_ context.Context, key string) (rows int, err error) {
		lines <- key + ": 250 rows"
		return 250, nil
	}

	app.Group("tenants", tenants, func(ctx context.Context, key string, l *miwnode.Lease) error {
		for l.Sleep(ctx, time.Second) {
			rows, err := syncTenant(ctx, key)
			if err != nil {
				return err
			}
			l.AddLoad(float64(rows))
		}
		return nil
	})

	printNext(app, lines, 1)
	// Output:
	// acme: 250 rows
}

// Each key of the group keeps its offset in a checkpoint, from which the next run continues on
// whichever replica has the key.
func ExampleApp_Group() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Group("regions", []string{"eu"}, func(ctx context.Context, key string, l *miwnode.Lease) error {
		saved, err := l.LastCheckpoint(ctx)
		if err != nil {
			return err
		}
		offset := 0
		if saved != nil {
			if offset, err = strconv.Atoi(string(saved)); err != nil {
				return err
			}
		}
		lines <- fmt.Sprintf("%s: reading from offset %d", key, offset)
		return l.Checkpoint(ctx, []byte(strconv.Itoa(offset+100)))
	}, func(c *miwnode.GroupConfig) { c.RestartDelay = 500 * time.Millisecond })

	printNext(app, lines, 2)
	// Output:
	// eu: reading from offset 0
	// eu: reading from offset 100
}

func ExampleGroup_SetWorkloads() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	tenants := app.Group("tenants", nil, func(ctx context.Context, key string, l *miwnode.Lease) error {
		lines <- "serving " + key
		return nil
	})
	// Call it on every replica, before or during Run.
	if err := tenants.SetWorkloads([]miwnode.Workload{{Key: "acme", Weight: 2}}); err != nil {
		log.Fatal(err)
	}

	printNext(app, lines, 1)
	// Output: serving acme
}

func ExampleApp_Schedule() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Schedule("report", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error {
		lines <- fmt.Sprintf("%s, attempt %d", r.Name, r.Attempt) // r.Due is the scheduled time
		return nil
	}, func(c *miwnode.ScheduleConfig) { c.Timeout = time.Minute })

	printNext(app, lines, 1)
	// Output: report, attempt 1
}

// A run that fails is retried with the same due time. A monthly job would use "0 6 L * *".
func ExampleApp_Schedule_retries() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Schedule("invoices", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error {
		if r.Attempt < 3 {
			return errors.New("the bank does not respond")
		}
		lines <- fmt.Sprintf("%s sent in attempt %d", r.Name, r.Attempt)
		return nil
	}, func(c *miwnode.ScheduleConfig) {
		c.Retries, c.RetryDelay = 5, 10*time.Millisecond // after an error
		c.RetryLost = 2                                  // after a crash
	})

	printNext(app, lines, 1)
	// Output: invoices sent in attempt 3
}

// Each tenant has a schedule of its own. Every replica calls Set again when the tenants change.
func ExampleApp_Schedules() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	reports := app.Schedules("reports", func(ctx context.Context, tenant string, r miwnode.ScheduleRun) error {
		if tenant == "acme" {
			lines <- fmt.Sprint(r.Name, " in ", r.Due.Location())
		}
		return nil
	})
	err := reports.Set(map[string]string{
		"acme":   "CRON_TZ=Asia/Tokyo * * * * * *",
		"globex": "0 6 * * *",
	})
	if err != nil {
		fmt.Println(err) // the valid entries run anyway
	}

	printNext(app, lines, 1)
	// Output: reports/acme in Asia/Tokyo
}

// Operators stop and start this function with "miwnode worker".
func ExampleApp_Worker() {
	app, cleanup := newExampleApp()
	defer cleanup()
	lines := make(chan string, 100)

	app.Worker("reindex", func(ctx context.Context, r miwnode.WorkerRun) error {
		lines <- fmt.Sprint(r.Name, " ", r.Args)
		return nil // the worker is done, and stays so after a deploy
	}, func(s *miwnode.WorkerSpec) { s.Args = []string{"orders"} })

	printNext(app, lines, 1)
	// Output: reindex [orders]
}

func ExampleApp_Acquire() {
	app, cleanup := newExampleApp()
	defer cleanup()

	runUntil(app, func(ctx context.Context) {
		lease, err := app.Acquire(ctx, "export")
		if err != nil {
			log.Fatal(err)
		}
		defer lease.Release(ctx)
		fmt.Println("holding", lease.Key()) // do the work under lease.Context()

		// Another caller, on this or any other replica:
		other, err := app.Acquire(ctx, "export", miwnode.WaitAtMost(time.Second))
		switch {
		case errors.Is(err, miwnode.ErrNoQuorum), errors.Is(err, miwnode.ErrUncertain):
			fmt.Println("the cluster is unavailable")
		case errors.Is(err, miwnode.ErrWaitTimeout):
			fmt.Println("another export is running")
		case err != nil:
			fmt.Println(err)
		default:
			defer other.Release(ctx)
		}
	})
	// Output:
	// holding export
	// another export is running
}

// Any replica accepts the request, and the owner of the room's shard serves it. With several
// replicas, set MIW_SERVICE_URL to the address of the HTTP server.
func ExampleGroup_ByHash() {
	app, cleanup := newExampleApp()
	defer cleanup()

	rooms := app.Group("rooms", miwnode.Shards(4), func(ctx context.Context, shard string, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintln(w, "welcome to", r.PathValue("id"))
		}))
	})
	mux := http.NewServeMux()
	mux.Handle("/room/{id}", rooms.ByHash().Route(func(r *http.Request) string { return r.PathValue("id") }))

	runUntil(app, func(context.Context) {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest("GET", "/room/lobby", nil))
		fmt.Print(w.Body)
	})
	// Output: welcome to lobby
}

// Any replica accepts the request, and the one that runs the singleton serves it.
func ExampleApp_Route() {
	app, cleanup := newExampleApp()
	defer cleanup()

	app.Singleton("mailer", func(ctx context.Context, l *miwnode.Lease) error {
		return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintln(w, "queued")
		}))
	})
	outbox := app.Route(func(*http.Request) string { return "mailer" })

	runUntil(app, func(context.Context) {
		w := httptest.NewRecorder()
		outbox.ServeHTTP(w, httptest.NewRequest("POST", "/outbox", nil))
		fmt.Print(w.Body)
	})
	// Output: queued
}

func ExampleApp_Owner() {
	app, cleanup := newExampleApp()
	defer cleanup()

	runUntil(app, func(ctx context.Context) {
		owner, err := app.Owner(ctx, "mailer")
		switch {
		case errors.Is(err, miwnode.ErrNoOwner):
			fmt.Println("nobody holds the key")
		case err != nil:
			fmt.Println(err)
		default:
			fmt.Println("send the message to", owner.URL)
		}
	})
	// Output: nobody holds the key
}

func ExampleApp_Metrics() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	all := prometheus.Gatherers{prometheus.DefaultGatherer, app.Metrics()}
	go func() { log.Fatal(http.ListenAndServe(":9090", promhttp.HandlerFor(all, promhttp.HandlerOpts{}))) }()
	app.Main()
}

func ExampleApp_ProbeHandler() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/probes/", http.StripPrefix("/probes", app.ProbeHandler())) // healthz, readyz, metrics
	go func() { log.Fatal(http.ListenAndServe(":8080", mux)) }()
	app.Main()
}

func ExampleApp_AdminHandler() {
	app, err := miwnode.New(func(c *miwnode.Config) { c.API.TokenFile = "api.token" }, miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	admin, err := app.AdminHandler()
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/miw/", http.StripPrefix("/miw", admin)) // the API and the dashboard
	go func() { log.Fatal(http.ListenAndServeTLS(":8443", "cert.pem", "key.pem", mux)) }()
	app.Main()
}

func ExampleApp_InsecureAdminHandler() {
	var requireOperator func(http.Handler) http.Handler // the service's own authentication

	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/miw/", requireOperator(http.StripPrefix("/miw", app.InsecureAdminHandler())))
	go func() { log.Fatal(http.ListenAndServeTLS(":8443", "cert.pem", "key.pem", mux)) }()
	app.Main()
}

// A program that has other things to shut down handles the signals itself.
func ExampleApp_Run() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := app.Run(ctx); errors.Is(err, miwnode.ErrRejoin) {
		log.Fatal("exiting to be restarted: ", err)
	} else if err != nil {
		log.Fatal(err)
	}
}

func ExampleApp_Main() {
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		log.Fatal(err)
	}
	app.Schedule("report", "0 6 * * MON-FRI", func(ctx context.Context, r miwnode.ScheduleRun) error {
		log.Println("writing the report for", r.Due)
		return nil
	})
	app.Main() // returns after SIGINT or SIGTERM, once the work has been handed over
}
