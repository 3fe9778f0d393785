//go:build linux

package guard_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/guard"
)

// burn is a script that uses 0.2 s of CPU time, however busy the machine is.
const burn = `while read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ </proc/$$/stat && [ $((user + system)) -lt 20 ]; do :; done`

func TestProcess_CPUTime(t *testing.T) {
	g := start(t, guard.Config{})
	idle := spawn(t, g, guard.Spec{Argv: []string{"sleep", "100"}})
	check := func(t *testing.T, p *guard.Process, least, most time.Duration) {
		t.Helper()
		for end := guard.BootTime() + waitTimeout; ; awaitBoot(t, guard.BootTime()+10*time.Millisecond) {
			got, err := p.CPUTime()
			if err != nil || got > most || got < least && guard.BootTime() > end {
				t.Fatalf("got %v, %v; want %v to %v", got, err, least, most)
			} else if got >= least {
				return
			}
		}
	}
	for name, script := range map[string]string{
		"command":             `eval "$BURN"; echo up`,
		"exited child":        `sh -c "$BURN"; echo up`,
		"running grandchild":  `sh -c 'sh -c "$BURN; echo up; exec sleep 100"; :' &`,
		"running orphan":      `(env -i sh -c "$BURN; echo up; exec sleep 100" &)`,
		"exited orphan":       `(sh -c "$BURN" &) | cat; echo up`,
		"orphan of own group": `(setsid sh -c "$BURN; echo up; exec sleep 100" &)`,
	} {
		t.Run(name, func(t *testing.T) {
			out := newOutput(t)
			p := spawn(t, g, guard.Spec{Argv: []string{"sh", "-c", script + "\nexec sleep 100"}, Env: append(os.Environ(), "BURN="+burn), Stdout: out.w})
			out.line(t)
			check(t, p, 180*time.Millisecond, 380*time.Millisecond) // /proc rounds down
			check(t, idle, 0, 100*time.Millisecond)
			p.Stop(0)
			wait(t, p)
			check(t, p, 180*time.Millisecond, 380*time.Millisecond)
		})
	}
	t.Run("short command", func(t *testing.T) {
		p := spawn(t, g, guard.Spec{Argv: []string{"true"}})
		wait(t, p)
		check(t, p, time.Microsecond, 100*time.Millisecond)
	})
}

// BenchmarkCPUTime reads each of a thousand commands, which have one child each.
func BenchmarkCPUTime(b *testing.B) {
	g, err := guard.Start(guard.Config{})
	if err != nil {
		b.Fatal(err)
	}
	defer g.Close(context.Background())
	if err := g.Feed(guard.Feed{StopAt: guard.BootTime() + time.Hour, KillAt: guard.BootTime() + time.Hour}); err != nil {
		b.Fatal(err)
	}
	procs := make([]*guard.Process, 1000)
	for i := range procs {
		if procs[i], err = g.Spawn(b.Context(), guard.Spec{Argv: []string{"sh", "-c", "sleep 3600; :"}}); err != nil {
			b.Fatal(err)
		}
	}
	for b.Loop() {
		for _, p := range procs {
			if _, err := p.CPUTime(); err != nil {
				b.Fatal(err)
			}
		}
	}
}
