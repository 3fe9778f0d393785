package transport_test

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

// A node refused because of another incarnation learns that incarnation's identity, whichever
// end refuses. Both ends report the refusal.
func TestRefusals_NameKnownIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		told := map[string]chan *transport.RefusedError{"good": make(chan *transport.RefusedError, 9), "old": make(chan *transport.RefusedError, 9)}
		listening := func(who string) func(*transport.Config) {
			return func(c *transport.Config) { c.Refused = func(e *transport.RefusedError) { told[who] <- e } }
		}
		good := listen(t, n, "good", option{config: listening("good")})
		newer := listen(t, n, "x", option{host: "new-x", id: transport.Identity{Boot: 7, Nonce: "seven"}})
		old := listen(t, n, "x", option{host: "old-x", id: transport.Identity{Boot: 6, Nonce: "six"}, config: listening("old")})
		if err := callEcho(newer, good.Addr(), "good"); err != nil {
			t.Fatal(err)
		}
		want := transport.Identity{ClusterID: "blue", NodeID: "x", Boot: 7, Nonce: "seven", Addr: newer.Addr()}
		check := func(what string, e *transport.RefusedError, byPeer bool) {
			t.Helper()
			if e.Refusal != transport.RefusedOlderBoot || e.ByPeer != byPeer || e.Known != want {
				t.Errorf("%s: refusal %q, by peer %t, known %+v; want an older boot, %t, %+v", what, e.Refusal, e.ByPeer, e.Known, byPeer, want)
			}
		}
		refused, ok := errors.AsType[*transport.RefusedError](callEcho(old, good.Addr(), "good"))
		if !ok {
			t.Fatal("the old life was let in")
		}
		check("the old life calls: its error", refused, true)
		check("the old life calls: the caller", <-told["old"], true)
		check("the old life calls: the called", <-told["good"], false)
		refused, ok = errors.AsType[*transport.RefusedError](callEcho(good, old.Addr(), "x"))
		if !ok {
			t.Fatal("the old incarnation responds")
		}
		check("the old life is called: the error", refused, false)
		check("the old life is called: the caller", <-told["good"], false)
		check("the old life is called: the called", <-told["old"], true)

		// Two processes with the same ID detect the conflict at their first call.
		refused, ok = errors.AsType[*transport.RefusedError](callEcho(old, newer.Addr(), "x"))
		if !ok || refused.Refusal != transport.RefusedSameBoot || refused.Known != want {
			t.Errorf("a twin is told %+v", refused)
		}
	})
}

// A refusal that a late message of a stopped process can cause is a warning only if it recurs.
func TestRefusals_LogLevels(t *testing.T) {
	always, ifItRecurs := []slog.Level{slog.LevelWarn, slog.LevelWarn}, []slog.Level{slog.LevelInfo, slog.LevelWarn}
	duplicateOf := func(boot uint64) error {
		return &transport.RefusedError{Refusal: transport.RefusedDuplicateID, Known: transport.Identity{NodeID: "x", Boot: boot}}
	}
	for name, tt := range map[string]struct {
		admit             error // for boot 6
		refusing, refused []slog.Level
	}{
		"older boot":                 {nil, ifItRecurs, always},
		"duplicate of a newer boot":  {duplicateOf(7), ifItRecurs, always},
		"duplicate of an older boot": {duplicateOf(5), always, always},
		"not admitted":               {errors.New("its predecessor responds"), ifItRecurs, ifItRecurs},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(1)
				defer n.Close()
				good := listen(t, n, "good", option{config: func(c *transport.Config) {
					c.Admit = func(_ transport.Kind, peer transport.Identity) error {
						if peer.Boot == 6 {
							return tt.admit
						}
						return nil
					}
				}})
				newer := listen(t, n, "x", option{host: "new-x", id: transport.Identity{Boot: 7}})
				x := listen(t, n, "x", option{host: "old-x", id: transport.Identity{Boot: 6}})
				if err := callEcho(newer, good.Addr(), "good"); err != nil {
					t.Fatal(err)
				}
				for range 3 { // the log has one line a minute
					if callEcho(x, good.Addr(), "good") == nil {
						t.Fatal("boot 6 was admitted")
					}
					time.Sleep(40 * time.Second)
				}
				for m, want := range map[*member][]slog.Level{good: tt.refusing, x: tt.refused} {
					if lines := m.log.all(); !slices.Equal(m.log.levels, want) {
						t.Errorf("%s logs at levels %v, want %v: %q", m.id, m.log.levels, want, lines)
					}
				}
			})
		})
	}
}
