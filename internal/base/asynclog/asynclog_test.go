package asynclog

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// output is a destination that calls before ahead of each write.
type output struct {
	bytes.Buffer
	before func() error
}

func (o *output) Write(p []byte) (int, error) {
	if err := o.before(); err != nil {
		return 0, err
	}
	return o.Buffer.Write(p)
}

func blocked() (o *output, resume func()) {
	gate := make(chan struct{})
	return &output{before: func() error { <-gate; return nil }}, func() { close(gate); synctest.Wait() }
}

func text(w io.Writer) slog.Handler { return slog.NewTextHandler(w, nil) }

// custom hides the type of a handler.
type custom struct{ slog.Handler }

func TestOutputMatchesDirectLogging(t *testing.T) {
	write := func(l *slog.Logger) {
		m, list, p := map[string]int{"a": 1}, []string{"x"}, &struct{ N int }{1}
		l = l.With("m", m).WithGroup("g")
		l.Debug("filtered")
		l.Info("first", "list", list, slog.Group("in", "p", p), "err", io.EOF, "nil", nil, "ip", netip.IPv6Loopback(), "day", time.Monday)
		m["a"], list[0], p.N = 2, "y", 2
		l.With("k", 1).Warn("second", "m", m, "bytes", []byte("b"))
	}
	for _, handler := range []func(io.Writer) slog.Handler{
		text,
		func(w io.Writer) slog.Handler { return slog.NewJSONHandler(w, nil) },
		func(w io.Writer) slog.Handler { return custom{text(w)} },
	} {
		synctest.Test(t, func(t *testing.T) {
			var want bytes.Buffer
			got, resume := blocked()
			for _, l := range []*slog.Logger{slog.New(handler(&want)), Wrap(slog.New(handler(got)))} {
				l.Info("holds up the rest")
				write(l)
			}
			resume()
			if got.String() != want.String() {
				t.Errorf("got\n%swant\n%s", got, &want)
			}
		})
	}
}

func TestBlockedOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, resume := blocked()
		l, before, start := Wrap(slog.New(custom{text(out)})), Dropped(), time.Now()
		const lines = 30_000
		for range lines {
			Throttle(l)
			l.Info("bulk")
			l.Debug("filtered, so not counted")
		}
		l.Error("important")
		Flush(Wrap(l))
		Flush(l)
		if got, want := time.Since(start), throttleTimeout+FlushTimeout; got != want {
			t.Errorf("waited %v, want %v", got, want)
		}
		resume()
		lost, got := int(Dropped()-before), out.String()
		if written := strings.Count(got, "bulk"); lost == 0 || written+lost != lines {
			t.Errorf("%d written and %d dropped of %d", written, lost, lines)
		}
		for _, want := range []string{"important", fmt.Sprintf("dropped=%d\n", lost)} {
			if strings.Count(got, want) != 1 {
				t.Errorf("want %q once in the log", want)
			}
		}
	})
}

func TestFailingOutput(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error":  func() error { return syscall.ENOSPC },
		"panic":  func() error { panic("broken") },
		"goexit": func() error { runtime.Goexit(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				out := &output{before: fail}
				l := Wrap(slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelError})))
				for range 3 {
					l.Error("lost")
				}
				Flush(l)
				out.before = func() error { return nil }
				l.Error("resumed")
				Flush(l)
				if got := out.String(); !strings.Contains(got, "resumed") || !strings.HasSuffix(got, "dropped=3\n") {
					t.Errorf("log:\n%s", got)
				}
			})
		})
	}
}

func TestThrottleKeepsBulkOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{before: func() error { time.Sleep(50 * time.Microsecond); return nil }}
		l := Wrap(slog.New(text(out)))
		const lines = 30_000
		for range lines {
			Throttle(l)
			l.Info("bulk")
		}
		Flush(l)
		if got := strings.Count(out.String(), "bulk"); got != lines {
			t.Errorf("%d of %d lines written", got, lines)
		}
	})
}

func TestLimitAcrossQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate, before, big := make(chan struct{}), Dropped(), strings.Repeat("x", 1<<20)
		for range 100 {
			Wrap(slog.New(text(&output{before: func() error { <-gate; return io.EOF }}))).Info(big)
		}
		if queued := 100 - (Dropped() - before); queued != 63 {
			t.Errorf("%d MiB queued, want 63", queued)
		}
		close(gate)
		synctest.Wait()
		if n := processBytes.Load(); n != 0 {
			t.Errorf("empty queues hold %d bytes", n)
		}
	})
}

func TestWarningsOnly_WaitReachesTheDestination(t *testing.T) {
	var out strings.Builder
	root := Wrap(slog.New(slog.NewTextHandler(&out, nil)))
	log := Wrap(WarningsOnly(root)).With("key", "k")
	root.Info("kept")
	log.Info("routine")
	log.Warn("kept")
	Wait(log, time.Minute)
	if got := out.String(); strings.Count(got, "kept") != 2 || strings.Contains(got, "routine") {
		t.Errorf("got %q, want only the two kept records", got)
	}
}
