//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// bench holds the settings of a run.
type bench struct {
	cases      []benchCase
	products   []product
	sizes      []int         // of the fleet, ascending
	goroutines []int         // of the case busy, ascending
	clients    int           // of the clients cases
	workloads  int           // that those clients share
	clientTTL  time.Duration // of their sessions
	rounds     int
	duration   time.Duration // of one measurement under load
	idle       time.Duration // of one measurement without load
	json       bool
	miwnode    string    // path of the binary
	profiles   string    // directory for CPU profiles, or ""
	dir        string    // holds the data of all servers
	cleaner    io.Writer // see startCleaner
}

// errSkipped marks a case that cannot run on this machine.
var errSkipped = errors.New("skipped")

func main() {
	var err error
	if role, ok := os.LookupEnv(roleVariable); ok {
		err = runChild(role)
	} else {
		err = run(os.Args[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) (err error) {
	b, err := parseFlags(args)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if b.dir, err = os.MkdirTemp("", "bench-"); err != nil {
		return err
	}
	cleaner, wait, err := startCleaner(b.dir)
	if err != nil {
		return errors.Join(err, os.Remove(b.dir))
	}
	b.cleaner = cleaner
	defer func() { err = errors.Join(err, cleaner.Close(), wait()) }()
	if b.profiles != "" {
		if err := os.MkdirAll(b.profiles, 0o777); err != nil {
			return err
		}
	}
	if b.miwnode == "" {
		if b.miwnode, err = buildMiwnode(ctx, b.dir); err != nil {
			return err
		}
	}
	for _, c := range b.cases {
		t, err := b.measure(ctx, c)
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if errors.Is(err, errSkipped) && len(b.cases) > 1 {
			fmt.Fprintf(os.Stderr, "bench: %s: %v\n", c.name, err)
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		if err := t.print(os.Stdout, b.json); err != nil {
			return err
		}
	}
	return nil
}

func parseFlags(args []string) (*bench, error) {
	b := &bench{clientTTL: sessionTTL}
	f := flag.NewFlagSet("bench", flag.ExitOnError)
	caseList := f.String("cases", "", "comma-separated cases (default all)")
	productList := f.String("products", "", "comma-separated products: miwnode, etcd, nats (default all)")
	sizeList := f.String("sizes", "3,20,60,100", "comma-separated numbers of nodes for the fleet case")
	busyList := f.String("goroutines", "4,16,64", "comma-separated numbers of busy goroutines in each replica for the busy cases")
	output := f.String("o", "table", "output format: table or json")
	f.IntVar(&b.clients, "clients", 3000, "number of clients for the clients cases")
	f.IntVar(&b.workloads, "workloads", 10000, "number of workloads for the clients cases")
	f.IntVar(&b.rounds, "rounds", 3, "rounds of each case and product")
	f.DurationVar(&b.duration, "duration", 2*time.Second, "measured time of one round")
	f.DurationVar(&b.idle, "idle", 5*time.Second, "measured time of an idle fleet or of idle clients")
	f.StringVar(&b.miwnode, "miwnode", "", "miwnode `binary` to measure instead of building ../cmd/miwnode; the nodes of deploy and busy are part of this program")
	f.StringVar(&b.profiles, "profile", "", "`directory` for CPU profiles of the servers and the client")
	f.Usage = func() {
		fmt.Fprintln(f.Output(), "Cases:")
		for _, c := range allCases {
			fmt.Fprintf(f.Output(), "  %-18s %s\n", c.name, c.about)
		}
		fmt.Fprintln(f.Output(), "Flags:")
		f.PrintDefaults()
	}
	_ = f.Parse(args) // exits on error
	b.json = *output == "json"
	switch {
	case f.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q: select cases with -cases", f.Arg(0))
	case b.clients < 1 || b.workloads < 1 || b.rounds < 1 || b.duration <= 0 || b.idle <= 0:
		return nil, errors.New("-clients, -workloads, -rounds, -duration and -idle must be positive")
	case !b.json && *output != "table":
		return nil, fmt.Errorf("-o is %q: it must be table or json", *output)
	case b.miwnode != "" && b.profiles != "":
		return nil, errors.New("-profile needs a binary that this program builds: omit -miwnode")
	}
	var err error
	if b.cases, err = choose("case", *caseList, allCases, func(c benchCase) string { return c.name }); err != nil {
		return nil, err
	}
	if b.products, err = choose("product", *productList, allProducts, func(p product) string { return p.name }); err != nil {
		return nil, err
	}
	for _, c := range b.cases {
		if *caseList != "" && len(b.productsOf(c)) == 0 {
			return nil, fmt.Errorf("case %s does not apply to %s", c.name, *productList)
		}
	}
	if b.profiles != "" {
		if b.profiles, err = filepath.Abs(b.profiles); err != nil {
			return nil, err
		}
	}
	if b.goroutines, err = parseNumbers("-goroutines", *busyList, 1); err != nil {
		return nil, err
	}
	b.sizes, err = parseNumbers("-sizes", "3,"+*sizeList, 3) // 3 is the base of the ratios
	return b, err
}

// choose returns the elements of all that a comma-separated list names, in the order of all.
// An empty list selects everything.
func choose[T any](kind, list string, all []T, name func(T) string) ([]T, error) {
	if list == "" {
		return all, nil
	}
	var valid []string
	for _, v := range all {
		valid = append(valid, name(v))
	}
	wanted := strings.Split(list, ",")
	for _, w := range wanted {
		if !slices.Contains(valid, w) {
			return nil, fmt.Errorf("unknown %s %q: valid names are %s", kind, w, strings.Join(valid, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !slices.Contains(wanted, name(v)) }), nil
}

// parseNumbers returns the distinct numbers in the value of a flag, in ascending order.
func parseNumbers(name, list string, least int) (numbers []int, _ error) {
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < least {
			return nil, fmt.Errorf("%s has %q: each value must be a number of at least %d", name, text, least)
		}
		numbers = append(numbers, n)
	}
	slices.Sort(numbers)
	return slices.Compact(numbers), nil
}

// productsOf returns the selected products that c applies to.
func (b *bench) productsOf(c benchCase) []product {
	return slices.DeleteFunc(slices.Clone(b.products), func(p product) bool { return slices.Contains(c.except, p.name) })
}

// measure runs the rounds of a case. The products take turns, each time on a new cluster.
func (b *bench) measure(ctx context.Context, c benchCase) (*table, error) {
	t := &table{name: c.name, about: c.about}
	for round := range b.rounds {
		for _, p := range b.productsOf(c) {
			ctx, cancel := context.WithTimeout(ctx, b.timeLimit(c))
			cl, err := b.newCluster(p, fmt.Sprintf("%s-%s-%d", c.name, p.name, round+1), c.embedded)
			if err == nil {
				err = cl.close(c.run(ctx, cl, t))
			}
			cancel()
			if errors.Is(err, errSkipped) {
				return nil, err
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", p.name, err)
			}
		}
		if c.ownRounds {
			break
		}
	}
	return t, nil
}

// timeLimit returns the time after which a run of c is taken to hang.
func (b *bench) timeLimit(c benchCase) time.Duration {
	if strings.HasPrefix(c.name, "busy") {
		return 2 * time.Minute * time.Duration(len(b.goroutines))
	}
	if strings.HasPrefix(c.name, "clients") {
		return 5*recoveryLimit + b.idle + time.Duration(b.clients)*joinInterval
	}
	limit := time.Minute + 3*b.duration
	if c.ownRounds {
		limit = (limit*time.Duration(b.rounds) + b.idle) * time.Duration(len(b.sizes))
	}
	return limit
}
