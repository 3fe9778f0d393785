package command

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"time"
)

const (
	// outputGrace is how long to wait for output after all processes of a run have exited, in
	// case a process outside the run holds the pipe open.
	outputGrace = time.Second
	// maxPipeBytes is the most that a pipe holds by default, on any page size.
	maxPipeBytes = 1 << 20
)

// output is the standard output and error of a command.
type output struct{ stdout, stderr *pipe }

func openOutput(ctx context.Context, stdout, stderr io.WriteCloser) (o output, err error) {
	if o.stdout, err = newPipe(ctx, stdout); err != nil {
		return o, err
	}
	if o.stderr, err = newPipe(ctx, stderr); err != nil {
		o.stdout.finish()
	}
	return o, err
}

// closeWriters closes this process's copies of the write ends.
func (o output) closeWriters() {
	_ = o.stdout.w.Close()
	_ = o.stderr.w.Close()
}

// finish waits for the remaining output, which takes at most twice outputGrace unless the log is slow.
func (o output) finish() {
	var finishing sync.WaitGroup
	finishing.Go(o.stdout.finish)
	o.stderr.finish()
	finishing.Wait()
}

// pipe carries one output stream of a command.
type pipe struct {
	r, w *os.File
	read sync.WaitGroup
}

func newPipe(ctx context.Context, to io.WriteCloser) (*pipe, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	p := &pipe{r: r, w: w}
	p.read.Go(func() {
		if _, err := io.Copy(to, r); errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() == nil {
			// A slow log may have used up outputGrace while the last lines were still in the pipe.
			rest := make([]byte, maxPipeBytes)
			_ = r.SetReadDeadline(time.Now().Add(outputGrace))
			n, _ := r.Read(rest)
			_, _ = to.Write(rest[:n])
		}
		_ = to.Close()
	})
	return p, nil
}

// finish waits for the remaining output and closes the pipe.
func (p *pipe) finish() {
	_ = p.w.Close()
	_ = p.r.SetReadDeadline(time.Now().Add(outputGrace))
	p.read.Wait()
	_ = p.r.Close()
}
