package bootclock

import (
	"testing"
	"time"
)

func TestCachedClock(t *testing.T) {
	var mono, suspended, stepped, preempted time.Duration
	reads := 0
	c := cachedClock{
		readBoot: func() time.Duration { reads++; return mono + suspended },
		readMono: func() time.Duration { mono += preempted; return mono },
	}
	for _, step := range []struct {
		what   string
		change func()
		reads  int
	}{
		{"the first reading", func() {}, 1},
		{"no change", func() {}, 0},
		{"a suspend", func() { suspended += time.Hour }, 1},
		{"no change after it", func() {}, 0},
		{"a very short suspend", func() { suspended += 20 * time.Microsecond }, 1},
		{"a step of the wall clock", func() { stepped -= time.Minute }, 1},
		{"a millisecond after a hidden suspend", func() { suspended += time.Hour; stepped -= time.Hour; mono += time.Millisecond }, 1},
		{"a preempted reading", func() { mono += time.Second; preempted = 200 * time.Microsecond }, 1},
		{"the next reading", func() { preempted = 0 }, 1},
	} {
		mono, reads = mono+time.Microsecond, 0
		step.change()
		want := mono + suspended
		if got := c.at(mono, want+stepped); got != want || reads != step.reads {
			t.Errorf("%s: got %v with %d system calls, want %v with %d", step.what, got, reads, want, step.reads)
		}
	}
}

func TestNow_FollowsTheKernel(t *testing.T) {
	var last time.Duration
	for range 50_000 {
		before, now, after := readBoot(), Now(), readBoot()
		if now < last || now < before-tolerance || now > after {
			t.Fatalf("got %v after %v, between the kernel's %v and %v", now, last, before, after)
		}
		last = now
	}
}

func BenchmarkNow(b *testing.B) {
	for name, read := range map[string]func() time.Duration{"cached": Now, "system call": readBoot} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				read()
			}
		})
	}
}
