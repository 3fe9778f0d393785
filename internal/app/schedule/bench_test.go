package schedule_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/cputime"
	"github.com/miwnode/miwnode/node"
)

// realSchedulers runs a Scheduler on each of three nodes in this process, after a call of declare.
func realSchedulers(b *testing.B, declare func(*Scheduler) error) (nodes []*node.Node) {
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
		if err := declare(s); err != nil {
			b.Fatal(err)
		}
		wg.Go(func() { _ = n.Run(b.Context()) })
		wg.Go(func() { _ = s.Run(b.Context()) })
		for n.ReadyErr() != nil || n.Status().Quorum.Voters <= len(join) && len(join) == 2 {
			_ = syncutil.Sleep(b.Context(), 50*time.Millisecond)
		}
		nodes, join = append(nodes, n), append(join, n.Addr())
	}
	return nodes
}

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
	realSchedulers(b, func(s *Scheduler) error { return s.Set(defs) })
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

// BenchmarkAddEntry measures the CPU time per replica of adding one entry to a table of 9,000 on
// three replicas, one after another. It subtracts what the replicas use while they are idle.
func BenchmarkAddEntry(b *testing.B) {
	var tables []*Table
	nodes := realSchedulers(b, func(s *Scheduler) error {
		table, err := s.NewTable(Definition{Name: "reports", Func: taking(0)})
		tables = append(tables, table)
		return err
	})
	entries, hour := map[string]string{}, (time.Now().UTC().Hour()+12)%24
	add := func(n int) {
		for range n {
			entries[fmt.Sprint("tenant-", len(entries))] = fmt.Sprintf("%d %d * * *", len(entries)%60, hour)
		}
		for _, table := range tables {
			if err := table.Set(entries); err != nil {
				b.Fatal(err)
			}
			_ = syncutil.Sleep(b.Context(), 150*time.Millisecond)
		}
		for nodes[0].View().JobCount() < len(entries) {
			_ = syncutil.Sleep(b.Context(), 50*time.Millisecond)
		}
	}
	add(1) // all replicas join before there is much to move
	add(8999)
	const window = 4 * time.Second
	_ = syncutil.Sleep(b.Context(), window)
	before := cputime.Used(b)
	_ = syncutil.Sleep(b.Context(), window)
	idle := (cputime.Used(b) - before).Seconds() / window.Seconds()
	before = cputime.Used(b)
	for b.Loop() {
		add(1)
	}
	used := (cputime.Used(b) - before).Seconds() - idle*b.Elapsed().Seconds()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(1000*used/float64(b.N*len(nodes)), "cpu-ms/replica")
	b.ReportMetric(1000*idle/float64(len(nodes)), "idle-cpu-ms/s/replica")
}
