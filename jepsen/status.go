package jepsen

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// tortureStatus prints the progress of a torture run. On a terminal it redraws one status
// line and prints events above it; otherwise it prints plain lines.
type tortureStatus struct {
	out  io.Writer
	t    *harness.Torture
	live bool
	quit chan struct{}
	wg   sync.WaitGroup

	mu             sync.Mutex
	stage          string
	faultsReported int             // number of faults whose start was printed
	open           map[int]bool    // indexes of those whose end was not printed yet
	printed        map[string]bool // violations and notices that were printed
	lastPlain      time.Time       // when the last plain progress line was printed
	drawn          bool            // the status line is on the terminal
}

const (
	redrawEvery = 250 * time.Millisecond
	plainEvery  = 15 * time.Second
)

func newTortureStatus(out io.Writer, t *harness.Torture) *tortureStatus {
	s := &tortureStatus{out: out, t: t, quit: make(chan struct{}), open: map[int]bool{}, printed: map[string]bool{}}
	if f, ok := out.(*os.File); ok {
		if st, err := f.Stat(); err == nil {
			s.live = st.Mode()&os.ModeCharDevice != 0
		}
	}
	return s
}

func (s *tortureStatus) begin() {
	s.line("%d nodes, %v, seed %d: %s", s.t.Nodes, s.t.Length, s.t.Seed, strings.Join(harness.FaultSetNames(s.t.Plagues), ", "))
	s.wg.Go(func() {
		tick := time.NewTicker(redrawEvery)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				s.update()
			case <-s.quit:
				return
			}
		}
	})
}

func (s *tortureStatus) end() {
	close(s.quit)
	s.wg.Wait()
	s.update()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clearLine()
}

// line prints a line above the status line.
func (s *tortureStatus) line(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.print(format, args...)
}

func (s *tortureStatus) print(format string, args ...any) {
	s.clearLine()
	fmt.Fprintf(s.out, format+"\n", args...)
}

func (s *tortureStatus) clearLine() {
	if s.drawn {
		fmt.Fprint(s.out, "\r\x1b[K")
		s.drawn = false
	}
}

// update prints new events and the current progress.
func (s *tortureStatus) update() {
	p := s.t.Progress()
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.Stage != s.stage {
		s.stage = p.Stage
		if s.stage != "" {
			s.print("%s  %s", elapsedClock(p), s.stage)
		}
	}
	for _, n := range p.Notices {
		if !s.printed[n] {
			s.printed[n] = true
			s.print("%s  note: %s", elapsedClock(p), n)
		}
	}
	for i, w := range p.Faults {
		if w.Fault == harness.FaultStart || w.Fault == harness.FaultEnd {
			continue
		}
		if i >= s.faultsReported {
			s.open[i] = true
			s.print("%s  + %s", elapsedClock(p), faultText(w))
		}
		if s.open[i] && w.To != harness.Never {
			delete(s.open, i)
			s.print("%s  - %s", elapsedClock(p), faultText(w))
		}
	}
	s.faultsReported = max(s.faultsReported, len(p.Faults))
	for _, v := range p.Violations {
		if !s.printed[v] {
			s.printed[v] = true
			s.print("%s  VIOLATION %s", elapsedClock(p), v)
		}
	}
	switch {
	case s.live:
		line := progressLine(p, s.activeFaults(p))
		if width := 118; len(line) > width {
			line = line[:width] + "…"
		}
		fmt.Fprint(s.out, "\r"+line+"\x1b[K")
		s.drawn = true
	case time.Since(s.lastPlain) > plainEvery && p.Elapsed > 0 && p.Elapsed < p.Length:
		s.lastPlain = time.Now()
		s.print("%s", progressLine(p, s.activeFaults(p)))
	}
}

func faultText(w harness.Window) string {
	text := describeFault(w)
	if w.To != harness.Never {
		text += " (" + (w.To - w.From).Round(10*time.Millisecond).String() + ")"
	}
	return text
}

// activeFaults returns the names of the faults in progress.
func (s *tortureStatus) activeFaults(p harness.Progress) (names []string) {
	for i := range s.open {
		if i < len(p.Faults) {
			names = append(names, describeFault(p.Faults[i]))
		}
	}
	slices.Sort(names)
	return names
}

func elapsedClock(p harness.Progress) string {
	d := p.Elapsed.Round(time.Second)
	return fmt.Sprintf("%02d:%02d", int(d.Minutes()), int(d.Seconds())%60)
}

func progressLine(p harness.Progress, faults []string) string {
	length := harness.Progress{Elapsed: p.Length}
	return fmt.Sprintf("%s/%s  ops %d (%d uncertain)  grants %d  leader %s  faults: %s  violations %d",
		elapsedClock(p), elapsedClock(length), p.Ops, p.Uncertain, p.Grants, cmp.Or(p.Leader, "none"), cmp.Or(strings.Join(faults, ", "), "none"), len(p.Violations))
}

// describeFault names a fault and the nodes or keys that it affects.
func describeFault(w harness.Window) string {
	return strings.Join(slices.Concat([]string{w.Fault}, w.Nodes, w.Keys), " ")
}
