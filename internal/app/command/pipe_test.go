//go:build linux

package command

import (
	"io"
	"testing"
	"time"
)

func TestPipe_SlowDestinationGetsTheLastLine(t *testing.T) {
	out, to := io.Pipe()
	p, err := newPipe(t.Context(), to)
	if err != nil {
		t.Fatal(err)
	}
	defer p.finish()
	_, _ = p.w.WriteString("a\n")
	_, _ = out.Read(make([]byte, 1)) // the copy now waits for its destination
	_, _ = p.w.WriteString("last\n")
	p.w.Close()
	_ = p.r.SetReadDeadline(time.Unix(1, 0)) // outputGrace is over
	if got, _ := io.ReadAll(out); string(got) != "\nlast\n" {
		t.Errorf("got %q", got)
	}
}
