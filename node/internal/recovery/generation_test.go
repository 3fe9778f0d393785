package recovery

import (
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

func TestWithoutSuperseded(t *testing.T) {
	for _, tc := range []struct {
		oldLeads, provisional bool
		want                  string
	}{{false, false, "new"}, {true, false, "new"}, {false, true, "old new"}, {true, true, "old"}} {
		var got []string
		for _, p := range WithoutSuperseded([]*nodepb.Peer{
			{NodeId: "old", ClusterId: "c", HasLeader: tc.oldLeads},
			{NodeId: "new", ClusterId: "c.2.5.r", HasLeader: true, Provisional: tc.provisional},
		}) {
			got = append(got, p.NodeId)
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}
