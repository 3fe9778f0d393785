package worker

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/printable"
)

// maxLine is the length at which a line of output is split in the log.
const maxLine = 16 << 10

// Output is an io.WriteCloser that logs each line as a record, with the line as the message
// and the stream name as an attribute. Control characters in the message are escaped.
// Runtimes use it for the stdout and stderr of workers.
// If the logger is Run.Log or derives from it, the lines are also kept for [Client.Logs].
type Output struct {
	log  *slog.Logger
	keep func(line string) // may be nil

	mu   sync.Mutex
	rest []byte // guarded by mu: the incomplete last line
	cut  bool   // guarded by mu: the start of that line is already logged
}

// NewOutput returns an Output that adds stream, such as "stdout", to each record.
func NewOutput(log *slog.Logger, stream string) *Output {
	var keep func(string)
	if h, ok := log.Handler().(*runHandler); ok {
		log, keep = slog.New(h.next), func(line string) { h.keep(stream, line) }
	}
	return &Output{log: log.With(slog.String("stream", stream)), keep: keep}
}

// Write implements io.Writer. It never fails.
func (o *Output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(b)
	for len(b) > 0 {
		part := b[:min(len(b), maxLine-len(o.rest))]
		if end := bytes.IndexByte(part, '\n'); end >= 0 {
			part = part[:end+1]
		}
		b = b[len(part):]
		o.rest = append(o.rest, part...)
		if end := part[len(part)-1] == '\n'; end || len(o.rest) == maxLine {
			o.flush(end)
		}
	}
	return n, nil
}

// Close logs the last line if it is incomplete. It never fails.
func (o *Output) Close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.rest) > 0 {
		o.flush(true)
	}
	return nil
}

func (o *Output) flush(end bool) {
	n := len(o.rest)
	for i := n - 1; !end && i > len(o.rest)-utf8.UTFMax; i-- {
		if !utf8.FullRune(o.rest[i:]) { // the character continues in the next part
			n = i
		}
	}
	if line := strings.TrimRight(string(o.rest[:n]), "\r\n"); line != "" || !o.cut {
		line = strings.ToValidUTF8(line, "\uFFFD")
		if o.keep != nil {
			o.keep(line)
		}
		asynclog.Throttle(o.log)
		o.log.Info(printable.EscapeExceptTabs(line)) // slog's default logger prints a message as it is
	}
	o.rest, o.cut = append(o.rest[:0], o.rest[n:]...), !end
}
