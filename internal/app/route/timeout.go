package route

import (
	"net/http"
	"strconv"
	"time"
)

// maxTimeout is the longest timeout that gRPC can state in milliseconds.
const maxTimeout = 99_999_999 * time.Millisecond

// grpcUnits maps the units of gRPC to those of time.ParseDuration.
var grpcUnits = map[byte]string{'H': "h", 'M': "m", 'S': "s", 'm': "ms", 'u': "us", 'n': "ns"}

// callTimeout is the timeout that a caller of gRPC or Connect has sent. It is relative, so the time that
// a request waits must be deducted. The zero value stands for none.
type callTimeout struct {
	field    string
	suffix   string // of a value in milliseconds
	deadline time.Time
}

// timeoutOf returns the timeout of a request that has arrived at a time. It leaves an invalid one to the handler.
func timeoutOf(h http.Header, arrived time.Time) callTimeout {
	var t callTimeout
	var text string
	if value := h.Get("Grpc-Timeout"); value != "" {
		last := len(value) - 1
		t.field, t.suffix, text = "Grpc-Timeout", "m", value[:last]+grpcUnits[value[last]]
	} else if value := h.Get("Connect-Timeout-Ms"); value != "" {
		t.field, text = "Connect-Timeout-Ms", value+"ms"
	} else {
		return callTimeout{}
	}
	timeout, err := time.ParseDuration(text)
	if err != nil || timeout <= 0 || timeout > maxTimeout {
		return callTimeout{}
	}
	t.deadline = arrived.Add(timeout)
	return t
}

// update sets the time that remains in h. It rounds up, so that the caller's own deadline comes first.
func (t callTimeout) update(h http.Header, now time.Time) {
	if t.field != "" {
		remaining := t.deadline.Sub(now) + time.Millisecond - 1
		h.Set(t.field, strconv.FormatInt(max(1, remaining.Milliseconds()), 10)+t.suffix)
	}
}
