package gossip

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// withPeer returns the gossip state of a node at revision 100 that knows one peer and has
// probed it a moment ago.
func withPeer(t *testing.T) (*Gossip, *memberlist.Node) {
	book, err := datadir.OpenAddressBook(&datadir.Dir{Root: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	g := &Gossip{seen: map[string]Member{}, cfg: Config{
		ID: "self", Book: book, Report: func() Report { return Report{Revision: 100, Current: true} },
	}}
	peer := &memberlist.Node{Name: "peer", Meta: []byte(`{"b":1,"a":"peer:7400"}`)}
	g.NotifyJoin(peer)
	g.NotifyPingComplete(peer, 0, nil)
	time.Sleep(time.Second)
	return g, peer
}

func TestStatuses_Payloads(t *testing.T) {
	for name, tt := range map[string]struct {
		payload string
		want    Report
		known   bool
	}{
		"complete":         {`{"r":90,"v":"v1","b":1,"a":2}`, Report{Revision: 90, Release: "v1", NotBefore: 1, NotAfter: 2}, true},
		"older release":    {``, Report{}, false},
		"newer release":    {`{"r":90,"x":[1]}`, Report{Revision: 90}, true},
		"malformed":        {`{"v":"v1","r":-1}`, Report{}, false},
		"long release":     {`{"r":90,"v":"` + strings.Repeat("€", 100) + `"}`, Report{Revision: 90, Release: strings.Repeat("€", 21)}, true},
		"after year 9999":  {`{"r":90,"a":253402300800}`, Report{Revision: 90}, true},
		"ends before 1970": {`{"r":90,"b":-2,"a":-1}`, Report{Revision: 90}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, peer := withPeer(t)
				g.NotifyPingComplete(peer, 0, []byte(tt.payload))
				if s := g.Statuses()["peer"]; s.Report != tt.want || s.LagKnown != tt.known || tt.known && s.Lag != 10 {
					t.Errorf("got %+v, want %+v and lag known: %v", s, tt.want, tt.known)
				}
			})
		})
	}
}

func TestStatuses_AfterReport(t *testing.T) {
	for name, tt := range map[string]struct {
		then    func(*Gossip, *memberlist.Node)
		release string
		known   bool
	}{
		"next probe due": {func(*Gossip, *memberlist.Node) { time.Sleep(5 * time.Second) }, "v1", true},
		"overdue":        {func(*Gossip, *memberlist.Node) { time.Sleep(7 * time.Second) }, "v1", false},
		"updated":        {(*Gossip).NotifyUpdate, "v1", true},
		"dead":           {(*Gossip).NotifyLeave, "v1", false},
		"restarted": {func(g *Gossip, n *memberlist.Node) {
			n.Meta = []byte(`{"b":2,"a":"peer:7400"}`)
			g.NotifyUpdate(n)
		}, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, peer := withPeer(t)
				g.NotifyPingComplete(peer, 0, []byte(`{"r":90,"v":"v1"}`))
				tt.then(g, peer)
				if s := g.Statuses()["peer"]; s.Release != tt.release || s.LagKnown != tt.known {
					t.Errorf("got %+v, want release %q and lag known: %v", s, tt.release, tt.known)
				}
			})
		})
	}
}

// An acknowledgement must fit in one packet, whatever the release string.
func TestAckPayload_Bounded(t *testing.T) {
	g := &Gossip{cfg: Config{Report: func() Report { return Report{Release: strings.Repeat("<", 2000)} }}}
	payload := g.AckPayload()
	var r Report
	if err := json.Unmarshal(payload, &r); err != nil || len(payload) > 512 || r.Release != strings.Repeat("<", 64) {
		t.Errorf("got %d bytes, %+v, %v", len(payload), r, err)
	}
}
