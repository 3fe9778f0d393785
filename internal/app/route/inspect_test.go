package route

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// These tests fail if a release of Go changes a private detail that inspect.go or writer.go depends on.

// onEachServer passes a body of unknown length to h, in each form that http.Server gives to a body.
func onEachServer(t *testing.T, body string, h func(*testing.T, http.ResponseWriter, *http.Request)) {
	for _, name := range []string{"HTTP/1.1", "HTTP/1.1 100-continue", "HTTP/2.0", "HTTP/2.0 100-continue"} {
		t.Run(name, func(t *testing.T) {
			proto, expect, _ := strings.Cut(name, " ")
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h(t, w, r) }))
			server.EnableHTTP2 = proto == "HTTP/2.0"
			server.StartTLS()
			defer server.Close()
			req, _ := http.NewRequest("PUT", server.URL, io.MultiReader(strings.NewReader(body)))
			if expect != "" {
				req.Header.Set("Expect", expect)
			}
			resp, err := server.Client().Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if resp.Proto != proto || resp.StatusCode != http.StatusOK {
				t.Errorf("got %s %s", resp.Proto, resp.Status)
			}
			if isOriginal(resp.Body) {
				t.Errorf("the body of a response, a %T, counts as the server's", resp.Body)
			}
		})
	}
}

func TestInspect_ServerBody(t *testing.T) {
	for _, text := range []string{"", "text"} {
		onEachServer(t, text, func(t *testing.T, w http.ResponseWriter, r *http.Request) {
			limited := http.MaxBytesReader(w, r.Body, 99)
			for body, want := range map[io.Reader]bool{r.Body: true, limited: false, io.NopCloser(r.Body): false} {
				if isOriginal(body) != want {
					t.Errorf("isOriginal(%T) is %v", body, !want)
				}
			}
			if !hasMore(layersOf(r.Body)) {
				t.Error("hasMore is false before the first read")
			}
			io.Copy(io.Discard, limited)
			if hasMore(layersOf(r.Body)) {
				t.Error("hasMore is true at the end")
			}
			if got := hadBytes(layersOf(limited)); got != (text != "") {
				t.Errorf("hadBytes is %v for %q", got, text)
			}
			io.WriteString(w, "response")
		})
	}
}

func TestInspect_ReplacedBody(t *testing.T) {
	for _, size := range []int{0, 1, 32 << 10} { // the last is gzip's window
		text := make([]byte, size)
		var compressed bytes.Buffer
		w := gzip.NewWriter(&compressed)
		w.Write(text)
		w.Close()
		decoded, _ := gzip.NewReader(&compressed)
		for r, length := range map[io.Reader]int{
			bytes.NewReader(text): size, strings.NewReader(string(text)): size, decoded: -1, io.TeeReader(bytes.NewReader(text), io.Discard): -1,
		} {
			body := io.NopCloser(r)
			if got := lengthInMemory(body); got != int64(length) {
				t.Errorf("lengthInMemory(%T) is %d, want %d", r, got, length)
			}
			io.Copy(io.Discard, body)
			if got := hadBytes(layersOf(body)); got != (size > 0) {
				t.Errorf("hadBytes(%T) is %v after %d bytes", r, got, size)
			}
		}
	}
}

// A closure hides the server's body, as would a release of Go with other types.
func TestInspect_UnknownBodyStaysWhole(t *testing.T) {
	text := strings.Repeat("0123456789", aheadBytes/4)
	onEachServer(t, text, func(t *testing.T, _ http.ResponseWriter, r *http.Request) {
		r, out := r.Clone(r.Context()), new(http.Request)
		r.Body = readFunc(r.Body.Read)
		if _, err := uploadOf(r).attach(out, r, nil); err != nil {
			t.Error(err)
		} else if got, err := io.ReadAll(out.Body); string(got) != text || err != nil {
			t.Errorf("got %d bytes and %v, want %d", len(got), err, len(text))
		}
	})
}

func TestInspect_DetachedLimitLeavesResponseAlone(t *testing.T) {
	onEachServer(t, "text", func(t *testing.T, w http.ResponseWriter, r *http.Request) {
		body := io.NopCloser(http.MaxBytesReader(w, r.Body, 2))
		detachLimits(layersOf(body))
		if got, err := io.ReadAll(body); string(got) != "te" || err == nil || len(w.Header()) > 0 {
			t.Errorf("got %q and %v, and the response has the header %v", got, err, w.Header())
		}
		io.Copy(io.Discard, r.Body)
	})
}

func TestInspect_Writer(t *testing.T) {
	onEachServer(t, "", func(t *testing.T, w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		check := func(direct bool) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				wrapped := struct{ http.ResponseWriter }{w}
				d := deadlinesOf(wrapped, r)
				for name, got := range map[string]bool{
					"synchronous": d.synchronous, "setRead": d.setRead(time.Time{}), "setWrite": d.setWrite(time.Time{}),
					"canFlush": canFlush(w), "!behindTimeoutHandler": !behindTimeoutHandler(wrapped),
				} {
					if got != direct {
						t.Errorf("%s is %v for a %T", name, got, w)
					}
				}
			}
		}
		check(true)(w, r)
		http.TimeoutHandler(check(false), time.Hour, "").ServeHTTP(w, r)
	})
}
