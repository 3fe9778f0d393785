package route

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestNeedsHTTP2(t *testing.T) {
	for contentType, want := range map[string]bool{
		"application/grpc": true, "application/grpc+proto": true, "application/grpc;v=1": true,
		"application/grpc-web+json": true, "application/connect+proto": true,
		"": false, "application/proto": false, "application/grpc-web-text": false,
	} {
		req := httptest.NewRequest("POST", "/", nil)
		req.Header.Set("Content-Type", contentType)
		if needsHTTP2(req) {
			t.Errorf("%q over HTTP/1.1 needs HTTP/2", contentType)
		}
		if req.ProtoMajor = 2; needsHTTP2(req) != want {
			t.Errorf("%q over HTTP/2: want %v", contentType, want)
		}
	}
}

func TestCallTimeout_DeductsTheWait(t *testing.T) {
	for _, c := range []struct{ field, sent, want string }{
		{"Grpc-Timeout", "1H", "3598000m"},
		{"Grpc-Timeout", "1M", "58000m"},
		{"Grpc-Timeout", "5S", "3000m"},
		{"Grpc-Timeout", "2500m", "500m"},
		{"Grpc-Timeout", "2001001u", "2m"},
		{"Grpc-Timeout", "7n", "1m"},
		{"Grpc-Timeout", "28H", "28H"},
		{"Grpc-Timeout", "99999999H", "99999999H"},
		{"Grpc-Timeout", "5x", "5x"},
		{"Grpc-Timeout", "S", "S"},
		{"Connect-Timeout-Ms", "5000", "3000"},
		{"Connect-Timeout-Ms", "-1", "-1"},
	} {
		h, arrived := http.Header{c.field: {c.sent}}, time.Unix(0, 0)
		timeoutOf(h, arrived).update(h, arrived.Add(2*time.Second))
		if got := h.Get(c.field); got != c.want {
			t.Errorf("%s %s has become %s, want %s", c.field, c.sent, got, c.want)
		}
	}
}

// Wherever the cut falls, the current frame is completed, and the status follows it.
func TestRPC_CutsBetweenFrames(t *testing.T) {
	const frame = "\x00\x00\x00\x00\x02hi"
	const body = frame + frame + frame
	const status = "\x02\x00\x00\x00\x7b" +
		`{"error":{"code":"unavailable","message":"the call has been ended, and may have been processed: this replica has stopped"}}`
	req := httptest.NewRequest("POST", "/", nil)
	req.Header.Set("Content-Type", "application/connect+proto")
	for at := range 2*len(frame) + 1 {
		response := httptest.NewRecorder()
		w := newRPC(response, req)
		_, _ = w.Write([]byte(body[:at]))
		w.cut(errStopped)
		if incomplete := at%len(frame) != 0; w.mayBlock() != incomplete || incomplete && w.finish() {
			t.Errorf("cut at %d: the frame counts as complete: %v", at, !w.mayBlock())
		}
		_, err := w.Write([]byte(body[at:]))
		want := body[:(at+len(frame)-1)/len(frame)*len(frame)] + status
		if !w.finish() || err != errCut || response.Body.String() != want {
			t.Errorf("cut at %d: got %q and %v, want %q", at, response.Body, err, want)
		}
	}
}
