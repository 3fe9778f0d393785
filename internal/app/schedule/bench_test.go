package schedule_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node"
)

// BenchmarkDueTogether measures how long after their due time 1,000 schedules have all started,
// on three nodes in this process, with loopback sockets and fsync.
func BenchmarkDueTogether(b *testing.B) {
	const schedules = 1000
	var mu sync.Mutex
	delays := map[int64][]time.Duration{} // by due time
	rounds := make(chan time.Duration, 100)
	defs := manySchedules(schedules, "@every 2s", func(_ context.Context, r Run) error {
		delay := time.Since(r.Due)
		mu.Lock()
		defer mu.Unlock()
		due := r.Due.Unix()
		if delays[due] = append(delays[due], delay); len(delays[due]) == schedules {
			rounds <- slices.Max(delays[due])
		}
		return nil
	})
	var wg sync.WaitGroup
	dirs := []string{b.TempDir(), b.TempDir(), b.TempDir()} // removed after the nodes have stopped
	b.Cleanup(wg.Wait)
	var join []string
	for _, dir := range dirs {
		n, err := node.New(node.Config{DataDir: dir, Bind: "127.0.0.1:0", Join: join})
		if err != nil {
			b.Fatal(err)
		}
		s := New(n, Config{})
		if err := s.Set(defs); err != nil {
			b.Fatal(err)
		}
		wg.Go(func() { _ = n.Run(b.Context()) })
		wg.Go(func() { _ = s.Run(b.Context()) })
		for n.ReadyErr() != nil || n.Status().Quorum.Voters <= len(join) && len(join) == 2 {
			_ = syncutil.Sleep(b.Context(), 50*time.Millisecond)
		}
		join = append(join, n.Addr())
	}
	for settled := time.Now().Add(6 * time.Second); time.Now().Before(settled); {
		<-rounds
	}
	var last []time.Duration
	for b.Loop() {
		last = append(last, <-rounds)
	}
	slices.Sort(last)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(last[len(last)/2].Seconds()*1000, "median-ms")
	b.ReportMetric(slices.Max(last).Seconds()*1000, "worst-ms")
}
