package transport_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

func TestIdentify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := memnet.New(1), newCA(t)
		defer n.Close()
		a, b := listen(t, n, "a", withTLS(certificate(t, ca, "a"))), listen(t, n, "b", withTLS(certificate(t, ca, "b")))
		newer := listen(t, n, "a", withTLS(certificate(t, ca, "a")), option{host: "copy", id: transport.Identity{Boot: 9}})
		want := b.identity()
		want.Addr = b.Addr()
		if got, err := newer.Identify(t.Context(), b.Addr(), time.Second); got != want {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
		if err := callEcho(a, b.Addr(), "b"); err != nil || len(b.log.all()) > 0 {
			t.Errorf("the probe had an effect: %v, log %q", err, b.log.all())
		}
		b.mu.Lock()
		b.who.NodeID = "c"
		b.mu.Unlock()
		if got, err := a.Identify(t.Context(), b.Addr(), time.Second); err == nil {
			t.Errorf("accepted %+v, which the certificate does not name", got)
		}
	})
}

func TestNonMemberDoesNotLockOutMember(t *testing.T) {
	bubble(t, func(t *testing.T, n *memnet.Net, a, b *member, _ *testServer) {
		duplicate := listen(t, n, "a", option{host: "duplicate", id: transport.Identity{ClusterID: "none", Boot: 9}})
		for _, from := range []*member{duplicate, a} {
			if err := callEcho(from, b.Addr(), "b"); err != nil {
				t.Error(err)
			}
		}
	})
}
