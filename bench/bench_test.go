//go:build linux

package main

import (
	"context"
	"errors"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestMain(m *testing.M) {
	if _, ok := os.LookupEnv(roleVariable); ok {
		main()
		return
	}
	m.Run()
}

func TestParseFlags(t *testing.T) {
	b, err := parseFlags(strings.Fields("-cases fleet,http -products nats,miwnode -sizes 60,20,60"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range b.cases {
		for _, p := range b.productsOf(c) {
			got = append(got, c.name+"/"+p.name)
		}
	}
	if want := []string{"http/miwnode", "http/nats", "fleet/miwnode"}; !slices.Equal(got, want) {
		t.Errorf("selected %v, want %v", got, want)
	}
	if want := []int{3, 20, 60}; !slices.Equal(b.sizes, want) {
		t.Errorf("sizes are %v, want %v", b.sizes, want)
	}
}

func TestParseFlags_Errors(t *testing.T) {
	for args, want := range map[string]string{
		"-cases http,htp":             `unknown case "htp": valid names are http, `,
		"-products consul":            `unknown product "consul": valid names are miwnode, etcd, nats`,
		"-cases fleet -products etcd": "case fleet does not apply to etcd",
		"-sizes 2":                    "at least 3",
		"-sizes 3,x":                  `"x"`,
		"-goroutines 4,0":             `-goroutines has "0"`,
		"-rounds 0":                   "must be positive",
		"-clients 0":                  "must be positive",
		"-o yaml":                     "table or json",
		"-profile p -miwnode m":       "omit -miwnode",
		"http":                        "unexpected argument",
	} {
		if _, err := parseFlags(strings.Fields(args)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error is %v, want %q", args, err, want)
		}
	}
}

func TestTable(t *testing.T) {
	tab := &table{name: "case", about: "about"}
	for _, v := range []float64{9000, 1000, 2000} {
		tab.add("ours", rate, v)
	}
	tab.add("ours", "P50", 1)
	tab.add("ours", "P50", 2)
	tab.add("theirs", rate, 4000)
	tab.add("theirs", "P50", 4.5)
	tab.add("theirs", "CPU", 7)
	var out strings.Builder
	if err := tab.print(&out, false); err != nil {
		t.Fatal(err)
	}
	want := `case: about
          ours   theirs
  per s   2000   4000 (0.50×)
  P50     1.5    4.5 (3.00×)
  CPU     -      7

`
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
	out.Reset()
	if err := tab.print(&out, true); err != nil {
		t.Fatal(err)
	}
	want = `{"case":"case","column":"theirs","figure":"per s","median":4000,"ratio":0.5,"samples":[4000]}`
	if lines := strings.Split(strings.TrimSpace(out.String()), "\n"); len(lines) != 5 || lines[2] != want {
		t.Errorf("got\n%swant five lines, the third being\n%s", &out, want)
	}
}

func TestTable_CountsRounds(t *testing.T) {
	tab := &table{}
	for _, v := range []float64{1, 0, 1} {
		tab.add("ours", "4: "+allKept, 1)
		tab.add("theirs", "4: "+allKept, v)
	}
	if c := (cell{"theirs", "4: " + allKept}); tab.format(c) != "2 of 3" || tab.ratio(c) != 0 {
		t.Errorf("got %q with ratio %v, want 2 of 3 without one", tab.format(c), tab.ratio(c))
	}
}

func TestGapsBetween(t *testing.T) {
	const running = math.MaxInt64
	gaps, err := gapsBetween([]term{{25, running}, {0, 10}, {12, 20}})
	if want := []time.Duration{2, 5}; err != nil || !slices.Equal(gaps, want) {
		t.Errorf("got %v, %v; want %v", gaps, err, want)
	}
	for want, terms := range map[string][]term{
		"never moved": {{0, running}},
		"at once":     {{0, 10}, {9, running}},
		"no replica":  {{0, 10}, {12, 20}},
	} {
		if _, err := gapsBetween(terms); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: error is %v, want %q", terms, err, want)
		}
	}
}

func TestPickRoles(t *testing.T) {
	// A letter is a member: leader, voter, non-voter, or a suspected non-voter.
	for roles, want := range map[string][]int{
		"vLv":     {1, 2},
		"vvLvnvn": {2, 6},
		"vvv":     nil,
		"Lvn":     nil,
		"Lvvvnn":  nil,
		"Lvvvvs":  nil,
	} {
		var servers []*server
		var members []wire.Member
		for i, r := range roles {
			m := wire.Member{Addr: string(rune('a' + i)), Leader: r == 'L', Voter: r == 'L' || r == 'v', Gossip: "alive"}
			if r == 's' {
				m.Gossip = "suspect"
			}
			servers, members = append(servers, &server{serverConfig: serverConfig{Index: i, Peer: m.Addr}}), append(members, m)
		}
		var got []int
		if leader, learner, err := pickRoles(servers, members); err == nil {
			got = []int{leader.Index, learner.Index}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", roles, got, want)
		}
	}
}

// lossyConn never responds to the writes that begin during an outage.
type lossyConn struct {
	conn
	from, until time.Time
}

func (c lossyConn) write(ctx context.Context, _ string) error {
	if now := time.Now(); now.After(c.from) && now.Before(c.until) {
		<-ctx.Done()
		return errors.New("lost")
	}
	return nil
}

func TestLongestStall_IgnoresClientTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const outage = 40 * time.Millisecond
		from := time.Now().Add(100 * time.Millisecond)
		got, err := longestStall(t.Context(), []conn{lossyConn{from: from, until: from.Add(outage)}}, func() error {
			return syncutil.Sleep(t.Context(), time.Second)
		})
		if err != nil || got != outage {
			t.Errorf("got %v, %v; want %v", got, err, outage)
		}
	})
}

func TestLedger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLedger()
		l.begin(0, "a")
		end := l.begin(0, "b")
		if l.balanced(2, 2) {
			t.Error("balanced although one client runs everything")
		}
		end()
		time.Sleep(time.Second)
		l.begin(1, "b")
		if got := l.tally(); !l.balanced(2, 2) || got.stopped != 1 || got.overlap != nil || !slices.Equal(got.gaps, []time.Duration{time.Second}) {
			t.Errorf("got %+v, want balance after one gap of 1s", got)
		}
		l.begin(1, "a")
		l.reset()
		if got := l.tally(); got.stopped != 0 || got.overlap == nil {
			t.Errorf("got %+v, want no stops and an overlap", got)
		}
	})
}

// TestClients runs the clients cases on real servers. It checks only what holds on a busy machine.
func TestClients(t *testing.T) {
	b, err := parseFlags(strings.Fields("-clients 4 -workloads 10 -rounds 1 -idle 100ms"))
	if err != nil {
		t.Fatal(err)
	}
	b.clientTTL, b.dir, b.cleaner = 3*time.Second, t.TempDir(), io.Discard
	if b.miwnode, err = buildMiwnode(t.Context(), b.dir); err != nil {
		t.Fatal(err)
	}
	type bounds map[cell][2]float64
	outage := bounds{{"miwnode", leasesLost}: {10, 10}, {"miwnode", stillDown}: {0, 0}}
	for name, want := range map[string]bounds{
		"clients":         {{"miwnode", "server RSS, MB"}: {10, 1e4}, {"etcd", "server RSS, MB"}: {10, 1e4}, {"etcd", leasesLost}: {0, 10}},
		"clients-restart": {{"miwnode", leasesLost}: {0, 10}},
		"clients-freeze":  outage,
		"clients-kill":    outage,
		"clients-deploy":  {{"miwnode", "moves"}: {10, 100}, {"miwnode", stillDown}: {0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tab, err := b.measure(t.Context(), allCases[slices.IndexFunc(allCases, func(c benchCase) bool { return c.name == name })])
			if err != nil {
				t.Fatal(err)
			}
			for c, limits := range want {
				if got := tab.samples[c]; len(got) != 1 || got[0] < limits[0] || got[0] > limits[1] {
					t.Errorf("%v is %v, want one sample within %v", c, got, limits)
				}
			}
		})
	}
}
