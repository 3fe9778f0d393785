package api

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// pipeListener accepts the connections that are sent to it.
type pipeListener chan net.Conn

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l pipeListener) Close() error {
	close(l)
	return nil
}

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func TestHeaders_ShareABudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &handler{node: emptyReplica{}, mux: http.NewServeMux(), origin: http.NewCrossOriginProtection(), maxConnections: 100}
		h.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			_, _ = w.Write(body)
		})
		s, l := &Server{log: noLogger, base: t.Context(), node: h.node}, make(pipeListener)
		e := &endpoint{s.server(h), l}
		go func() { _ = s.serve(e) }()
		defer e.server.Close()
		send := func(request string) net.Conn {
			client, server := net.Pipe()
			l <- server
			go func() { _, _ = io.WriteString(client, request) }()
			synctest.Wait()
			return client
		}
		expect := func(request string, status int, text string) {
			t.Helper()
			resp, err := http.ReadResponse(bufio.NewReader(send(request)), nil)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if body, _ := io.ReadAll(resp.Body); resp.StatusCode != status || !strings.Contains(string(body), text) {
				t.Errorf("got %d %.200q, want %d with %.200q", resp.StatusCode, body, status, text)
			}
		}
		const head = "POST / HTTP/1.1\r\nHost: h\r\n"
		lines := "a:\r\n" + strings.Repeat(" a\r\n", 14_999) // one field, because net/http refuses more than 500
		for range 9 {                                        // an idle connection holds nothing
			expect(head+lines+"\r\n", 200, "")
		}
		for range 8 {
			send(head + lines)
		}
		expect(head+lines+"\r\n", 429, `"overloaded"`)
		expect(head+"Content-Length: 60000\r\n\r\n"+lines, 200, lines)
		expect(head+"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nTrailing: 1\r\n\r\n", 200, "ok")
		time.Sleep(11 * time.Second)
		expect(head+lines+"\r\n", 200, "")
	})
}

func TestConnLimiter_KeepsRoomForAdmin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for role, want := range map[role]bool{roleClient: true, roleAdmin: false} {
			l := newConnLimiter(16, noLogger)
			for range 16 {
				conn := new(net.TCPConn)
				l.tryAdmit(conn)
				l.markBusy(httptest.NewRequestWithContext(ConnContext(t.Context(), conn), "GET", "/", nil), role)
			}
			time.Sleep(evictionGrace)
			if _, got, _ := l.tryAdmit(new(net.TCPConn)); got != want {
				t.Errorf("with every connection in use by %s, a new one is admitted: %v, want %v", role, got, want)
			}
		}
	})
}
