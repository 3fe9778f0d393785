package api

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// In any order of events in a bubble, the limit holds, a new connection gets room unless short
// requests fill the rest, and it never replaces one that is in use or reserved.
func TestConnLimiter_RandomEvents(t *testing.T) {
	testenv.SkipSlow(t)
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			limit := minConnections + random.IntN(30)
			l := newConnLimiter(limit, noLogger)
			var conns []net.Conn
			busy, watching := map[net.Conn]bool{}, map[net.Conn]bool{}
			forget := func(conn net.Conn) {
				conns = slices.DeleteFunc(conns, func(c net.Conn) bool { return c == conn })
				delete(busy, conn)
				delete(watching, conn)
			}
			connect := func() bool {
				conn, reserved := new(net.TCPConn), map[net.Conn]bool{}
				for _, c := range l.sessions {
					reserved[c.conn] = c.conn != nil && time.Since(c.since) <= reservationTime
				}
				evicted, ok, _ := l.tryAdmit(conn)
				if busy[evicted] || watching[evicted] || reserved[evicted] {
					t.Fatalf("seed %d: evicted a connection that is in use", seed)
				}
				if forget(evicted); ok {
					conns = append(conns, conn)
				}
				return ok
			}
			for range 1000 {
				time.Sleep(time.Duration(random.IntN(40)) * time.Millisecond)
				if random.IntN(4) == 0 || len(conns) == 0 {
					for tries := 0; !connect() && len(busy) < max(1, limit/8); tries++ {
						if time.Sleep(evictionGrace); tries > limit {
							t.Fatalf("seed %d: no room with %d of %d connections busy", seed, len(busy), limit)
						}
					}
				}
				conn := conns[random.IntN(len(conns))]
				r := httptest.NewRequestWithContext(ConnContext(t.Context(), conn), "GET", "/", nil)
				switch event := random.IntN(20); {
				case event == 0:
					l.track(t.Context(), conn, http.StateClosed)
					forget(conn)
				case l.open[conn].busy:
					l.track(t.Context(), conn, http.StateIdle)
					delete(busy, conn)
					delete(watching, conn)
				case l.markBusy(r, roleAdmin) && event < 5 && l.markWatch(r, func() { delete(watching, conn) }):
					watching[conn] = true
				case event < 8:
					busy[conn] = true
				case event < 10:
					l.unreserve(fmt.Sprint(random.IntN(3 * limit)))
					l.track(t.Context(), conn, http.StateIdle)
				case event < 12:
					l.reserveNew(r, fmt.Sprint("new", random.Uint64()))
					l.track(t.Context(), conn, http.StateIdle)
				default:
					l.reserve(r, fmt.Sprint(random.IntN(3*limit)), 0)
					l.track(t.Context(), conn, http.StateIdle)
				}
				if len(l.open) != len(conns) || len(conns) > limit || len(l.sessions) != l.claimed() || len(watching) != l.watches.Len() {
					t.Fatalf("seed %d: the limiter has %d of %d connections, %d sessions for %d reservations, and %d of %d watches",
						seed, len(l.open), len(conns), len(l.sessions), l.claimed(), l.watches.Len(), len(watching))
				}
			}
		})
	}
}
