package rafttransport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/protocol"
)

func TestCommitNotice_WaitsForTheNextAppendOfABusyLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &fakeRaft{term: 1, state: raft.Leader}
		p := New("a", nil, nil)
		p.Bind(r)
		notices := func() int {
			<-p.wake
			defer func() { p.progress["b"].noticeInFlight = false }()
			return len(p.dueNotices())
		}
		commit := func(gap time.Duration, want int) {
			t.Helper()
			got := 0
			for range 50 {
				time.Sleep(gap)
				r.commit++
				ack(p, 1, r.commit, r.commit-1)
				got += notices()
			}
			if got != want {
				t.Errorf("%d notices for 50 entries that are %v apart, want %d", got, gap, want)
			}
		}
		lastNoticeAfter := func(want time.Duration) {
			t.Helper()
			began := time.Now()
			if n := notices(); n != 1 || time.Since(began) != want {
				t.Errorf("%d notices after %v, want one after %v", n, time.Since(began), want)
			}
		}
		commit(time.Millisecond, 15)
		lastNoticeAfter(4 * time.Millisecond)
		commit(time.Millisecond, 3)
		p.Serve(protocol.Sender{NodeID: "b"})()
		lastNoticeAfter(0)
		commit(5*time.Millisecond, 50)
	})
}
