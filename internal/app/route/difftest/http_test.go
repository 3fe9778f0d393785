// This file holds the scenarios that need only the standard library.

package difftest

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"mime/multipart"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"
)

const formType = "application/x-www-form-urlencoded"

// inspect adds the request to the transcript.
func inspect(w http.ResponseWriter, r *http.Request) {
	ip, _, _ := strings.Cut(r.RemoteAddr, ":")
	seen.add("handler: %s %s %s %q %q %s %d.%d", r.Method, r.Host, r.RequestURI, r.URL.Path, r.URL.RawPath, r.Proto, r.ProtoMajor, r.ProtoMinor)
	seen.add("handler: from %s, close %v, length %d %v, pattern %q %q", ip, r.Close, r.ContentLength, r.TransferEncoding, r.Pattern, r.PathValue("id"))
	seen.add("handler: header %v", r.Header)
	if s := r.TLS; s != nil {
		seen.add("handler: TLS %x %s %s %v", s.Version, s.ServerName, s.NegotiatedProtocol, s.PeerCertificates[0].Subject)
	}
	body, err := io.ReadAll(r.Body)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = os.ErrDeadlineExceeded // without the addresses
	}
	seen.add("handler: body %s, error %v, trailer %v", summary(body), err, r.Trailer)
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		http.Error(w, fmt.Sprint("the limit is ", tooLarge.Limit), http.StatusRequestEntityTooLarge)
	}
}

func inspectForm(w http.ResponseWriter, r *http.Request) {
	r.ParseMultipartForm(1000)
	seen.add("handler: form %v %v", r.PostForm, r.Form)
	if file, h, err := r.FormFile("file"); err == nil {
		defer file.Close()
		content, _ := io.ReadAll(file)
		seen.add("handler: file %s %s %v", h.Filename, summary(content), h.Header)
	}
	inspect(w, r)
}

// text returns n bytes that compress to about half.
func text(n int) string {
	b := make([]byte, n/2)
	rand.NewChaCha8([32]byte{}).Read(b)
	return fmt.Sprintf("%x", b)
}

func gzipped(s string) string {
	var b strings.Builder
	w := gzip.NewWriter(&b)
	io.WriteString(w, s)
	w.Close()
	return b.String()
}

func request(method, target, body string, header ...string) func() *http.Request {
	return func() *http.Request {
		r, _ := http.NewRequest(method, "https://example.com"+target, strings.NewReader(body))
		if body == "" {
			r.Body = nil
		}
		for pair := range slices.Chunk(header, 2) {
			r.Header.Add(pair[0], pair[1])
		}
		return r
	}
}

func post(body string, header ...string) func() *http.Request {
	return request("POST", "/?q=1", body, header...)
}

func postFile(size int) func() *http.Request {
	var b strings.Builder
	w := multipart.NewWriter(&b)
	w.WriteField("csrf", "token")
	file, _ := w.CreateFormFile("file", `größe "1".txt`)
	io.WriteString(file, text(size))
	w.Close()
	return post(b.String(), "Content-Type", w.FormDataContentType(), "Cookie", "_csrf=token")
}

func edit(request func() *http.Request, change func(*http.Request)) func() *http.Request {
	return func() *http.Request {
		r := request()
		change(r)
		return r
	}
}

func chunked(request func() *http.Request) func() *http.Request {
	return edit(request, func(r *http.Request) { r.ContentLength = -1 })
}

// slowPost sends a line every three seconds.
func slowPost() *http.Request {
	r := chunked(post(""))()
	body, w := io.Pipe()
	go func() {
		defer w.Close()
		for i := range 3 {
			fmt.Fprintln(w, i)
			time.Sleep(3 * time.Second)
		}
	}()
	r.Body = body
	return r
}

func respond(status int, body string, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for pair := range slices.Chunk(header, 2) {
			w.Header().Add(pair[0], pair[1])
		}
		w.WriteHeader(status)
		if body != "" {
			io.WriteString(w, body)
		}
	}
}

// stream outlasts the server's timeouts, also between two writes.
func stream(header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		control.SetWriteDeadline(time.Time{})
		respond(200, "", header...)(w, r)
		for i := range 2 {
			fmt.Fprintf(w, "data: %d\n\n", i)
			control.Flush()
			time.Sleep(serverTimeout + time.Second)
		}
	}
}

var upgradeRequest = request("GET", "/", "", "Connection", "keep-alive, Upgrade", "Upgrade", "echo")

// upgrade takes the steps of github.com/coder/websocket.
func upgrade(w http.ResponseWriter, r *http.Request) {
	respond(101, "", "Connection", "Upgrade", "Upgrade", "echo")(w, r)
	if gin, ok := w.(interface{ WriteHeaderNow() }); ok {
		gin.WriteHeaderNow()
	}
	if conn, rw, err := http.NewResponseController(w).Hijack(); err == nil {
		defer conn.Close()
		line, _ := rw.ReadString('\n')
		io.WriteString(conn, line)
	}
}

func awaitCancel(_ http.ResponseWriter, r *http.Request) {
	<-r.Context().Done()
	seen.add("handler: %v", r.Context().Err())
}

func before(f http.HandlerFunc) middleware {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f(w, r)
			next.ServeHTTP(w, r)
		})
	}
}

func requestScenarios() []scenario {
	trailer := func(r *http.Request) { r.ContentLength, r.Trailer = -1, http.Header{"X-Sum": {"42"}} }
	return []scenario{
		{name: "GET", want: "O=Acme Co"},
		{name: "escapes", request: request("GET", "//a%2Fb/../c%20?x=1;y=%zz", ""), want: "y=%zz"},
		{name: "unescaped path", request: edit(request("GET", "/?", ""), func(r *http.Request) { r.URL.Opaque = "/a|ö%2F" }), want: "/a|ö%2F?"},
		{name: "other method", request: request("PURGE", "/", "", "User-Agent", "", "X-A", "1", "X-A", "", "Cookie", "a=1; b=2"), want: "PURGE"},
		{name: "proxy fields", request: post("", "X-Forwarded-For", "192.0.2.1", "Forwarded", "for=x", "Proxy-Authorization", "p", "Te", "trailers"), want: "for=x"},
		{name: "connection fields", request: request("GET", "/", "", "Connection", "close, X-A", "X-A", "1", "Keep-Alive", "5"), only: "HTTP/1.1", want: "close true"},
		{name: "ignored upgrade", request: request("GET", "/", "", "Connection", "Upgrade", "Upgrade", "ö"), only: "HTTP/1.1", want: "status 200"},
		{name: "idempotency key", request: post("", "Idempotency-Key", "k"), want: "length 0"},
		{name: "GET with a body", request: chunked(request("GET", "/", "x")), want: `body "x"`},
		{name: "empty chunked body", request: edit(chunked(post("x")), func(r *http.Request) { io.ReadAll(r.Body) }), want: "length -1"},
		{name: "large body", request: post(text(3e6)), want: "3000000 bytes"},
		{name: "encoded body", request: post(gzipped("x"), "Content-Encoding", "gzip"), want: "Content-Encoding"},
		{name: "trailer", request: edit(post("x"), trailer), want: "X-Sum:[42]"},
		{name: "trailer of a large body", request: edit(post(text(1e6)), trailer), want: "X-Sum:[42]"},
		{name: "continue", request: post("x", "Expect", "100-continue"), want: "informational 100"},
		{name: "no continue", request: post("x", "Expect", "100-continue"), handler: respond(401, "no"), only: "HTTP/1.1", want: "401"},
		{name: "no continue", request: post("x", "Expect", "100-continue"), handler: respond(401, "no"), only: "HTTP/2.0", want: "401", forwarded: "informational 100"},
		{name: "unread body", request: post(text(3e6)), handler: respond(401, "no"), want: "401"},
		{name: "file", request: postFile(1e5), handler: inspectForm, want: "100000 bytes"},
		{name: "client leaves", handler: func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).SetWriteDeadline(time.Time{})
			awaitCancel(w, r)
		}, want: "context canceled"},
		{name: "CONNECT", request: request("CONNECT", "", ""), want: "CONNECT", forwarded: "use App.Owner"},
	}
}

func responseScenarios() []scenario {
	preset := before(func(w http.ResponseWriter, _ *http.Request) { w.Header().Add("Cache-Control", "private") })
	content := func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "a.html", time.Unix(1e9, 0), strings.NewReader(text(1e6)))
	}
	return []scenario{
		{name: "sniffed type", handler: respond(200, "<html>"+text(3000)), want: "text/html"},
		{name: "no content", handler: respond(204, ""), want: "204"},
		{name: "not modified", handler: respond(304, "", "Etag", `"1"`), want: "304"},
		{name: "HEAD", request: request("HEAD", "/", ""), handler: respond(200, "hello"), want: "Content-Length:[5]"},
		{name: "content", handler: content, want: "Content-Length:[1000000]"},
		{name: "range", request: request("GET", "/", "", "Range", "bytes=5-9"), handler: content, want: "206"},
		{name: "redirect", handler: respond(302, "", "Location", "/b", "Set-Cookie", "a=1", "Set-Cookie", "b=2"), want: "[a=1 b=2]"},
		{name: "hop fields", handler: respond(426, "", "Upgrade", "echo", "Connection", "close", "Proxy-Authenticate", "Basic"), want: "426"},
		{name: "short body", handler: respond(200, "half", "Content-Length", "8"), want: "complete false"},
		{name: "suppressed fields", middleware: preset, handler: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Del("Cache-Control")
			w.Header()["Date"], w.Header()["Content-Type"] = nil, nil
			io.WriteString(w, "<html>")
		}, want: "map[Content-Length:[6]]"},
		{name: "early hints", middleware: preset, handler: func(w http.ResponseWriter, r *http.Request) {
			respond(103, "", "Link", "</a.css>")(w, r)
			respond(200, "page")(w, r)
		}, want: "informational 103"},
		{name: "response trailers", handler: func(w http.ResponseWriter, r *http.Request) {
			respond(200, "body", "Trailer", "X-A")(w, r)
			w.(http.Flusher).Flush()
			w.Header().Set("X-A", "1")
			w.Header().Set(http.TrailerPrefix+"X-B", "2")
		}, want: "X-A:[1] X-B:[2]"},
		{name: "panic", handler: func(http.ResponseWriter, *http.Request) { panic("bug") }, want: "no response", forwarded: "status 502"},
		{name: "abort", handler: func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "half")
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			panic(http.ErrAbortHandler)
		}, want: `"half", complete false`},
	}
}

func controllerScenarios() []scenario {
	lift := before(func(w http.ResponseWriter, _ *http.Request) {
		control := http.NewResponseController(w)
		seen.add("handler: %v %v", control.SetReadDeadline(time.Time{}), control.SetWriteDeadline(time.Now().Add(time.Minute)))
	})
	echo := func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		if r.ProtoMajor == 1 {
			control.EnableFullDuplex()
		}
		for err := control.Flush(); err == nil; control.Flush() {
			_, err = io.CopyN(struct{ io.Writer }{w}, r.Body, 2)
		}
	}
	return []scenario{
		{name: "events", handler: stream("Content-Type", "text/event-stream"), want: "complete true"},
		{name: "stream", handler: stream(), want: "complete true"},
		{name: "stream with a length", handler: stream("Content-Length", "18"), want: "first byte after 0s"},
		{name: "slow upload", request: slowPost, handler: lift(http.HandlerFunc(inspect)).ServeHTTP, want: `2\n", error <nil>`},
		{name: "full duplex", request: slowPost, handler: lift(http.HandlerFunc(echo)).ServeHTTP, want: `2\n", complete true`},
		{name: "full duplex with a limit", middleware: func(h http.Handler) http.Handler {
			return http.MaxBytesHandler(h, 99)
		}, request: slowPost, handler: lift(http.HandlerFunc(echo)).ServeHTTP, want: `2\n", complete true`},
		{name: "read timeout", request: slowPost, handler: func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).SetWriteDeadline(time.Time{})
			inspect(w, r)
		}, want: "i/o timeout"},
		{name: "write timeout", handler: func(http.ResponseWriter, *http.Request) { time.Sleep(serverTimeout + time.Second) }, want: "no response", forwarded: "status 502"},
		{name: "upgrade", request: upgradeRequest, handler: upgrade, only: "HTTP/1.1", want: "ping"},
		{name: "no hijack", handler: func(w http.ResponseWriter, _ *http.Request) {
			_, _, err := http.NewResponseController(w).Hijack()
			fmt.Fprint(w, errors.Is(err, http.ErrNotSupported))
		}, only: "HTTP/2.0", want: `"true"`},
	}
}

// gzipWriter compresses without regard to Content-Length.
type gzipWriter struct {
	http.ResponseWriter
	out *gzip.Writer
}

func (w gzipWriter) Write(p []byte) (int, error) { return w.out.Write(p) }

func middlewareScenarios() []scenario {
	parse := before(func(_ http.ResponseWriter, r *http.Request) { r.ParseMultipartForm(1000) })
	gunzip := before(func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Content-Encoding") == "gzip" {
			r.Body, _ = gzip.NewReader(r.Body)
			r.Header.Del("Content-Encoding")
		}
	})
	restore := before(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(io.LimitReader(r.Body, r.ContentLength))
		r.Body = io.NopCloser(bytes.NewBuffer(body))
	})
	consume := before(func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) })
	skip := before(func(_ http.ResponseWriter, r *http.Request) { io.CopyN(io.Discard, r.Body, 4) })
	decode := before(func(_ http.ResponseWriter, r *http.Request) {
		r.Body = io.NopCloser(base64.NewDecoder(base64.StdEncoding, r.Body))
	})
	timeout := func(h http.Handler) http.Handler { return http.TimeoutHandler(h, time.Second, "late") }
	capped := func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 3) }
	identify := before(func(_ http.ResponseWriter, r *http.Request) {
		r.Header.Set("X-Real-Ip", strings.Split(r.RemoteAddr, ":")[0])
	})
	empty := edit(chunked(post("x")), func(r *http.Request) { io.ReadAll(r.Body) })
	all := []scenario{
		{name: "identity", middleware: identify, request: post("", "X-Name", "J\xf6rg"), want: "X-Real-Ip:["},
		{name: "identity in a large header", middleware: identify, request: post("", "X-Large", text(30_000)), want: "X-Real-Ip:["},
		{name: "limited and consumed", middleware: withChi(capped, consume), request: chunked(post("x")), want: "200", forwarded: "has read the body"},
		{name: "decoded and consumed", middleware: withChi(gunzip, consume), request: chunked(post(gzipped("x"), "Content-Encoding", "gzip")), want: "200", forwarded: "has read the body"},
		{name: "empty and consumed", middleware: withChi(capped, consume), request: empty, want: "status 200"},
		{name: "decoded to nothing", middleware: gunzip, request: chunked(post(gzipped(""), "Content-Encoding", "gzip")), want: "status 200"},
		{name: "mux", request: request("GET", "/api/room/a%2Fb", ""), middleware: func(h http.Handler) http.Handler {
			mux := http.NewServeMux()
			mux.Handle("/room/{id}", h)
			return http.StripPrefix("/api", mux)
		}, want: `"a/b"`},
		{name: "compression", handler: respond(200, "hello", "Content-Type", "text/plain"), request: post("", "Accept-Encoding", "gzip"), middleware: func(h http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("Accept-Encoding") == "gzip" {
					w.Header().Set("Content-Encoding", "gzip")
					out := gzip.NewWriter(w)
					defer out.Close()
					w = gzipWriter{w, out}
				}
				h.ServeHTTP(w, r)
			})
		}, want: `"hello"`},
		{name: "TimeoutHandler", middleware: timeout, handler: func(http.ResponseWriter, *http.Request) { time.Sleep(2 * time.Second) }, want: "late"},
		{name: "TimeoutHandler in time", middleware: timeout, handler: respond(200, text(1e6)), want: "1000000 bytes"},
		{name: "parsed form", middleware: parse, request: post("b=%20&a=1&a=%ff", "Content-Type", formType), handler: inspectForm, want: "b:[ ]"},
		{name: "parsed chunked form", middleware: parse, request: chunked(post("a=1", "Content-Type", formType)), handler: inspectForm, want: "a:[1]"},
		{name: "parsed invalid form", middleware: parse, request: post("a=%zz", "Content-Type", formType), want: `body ""`},
		{name: "form parsed only by the owner", middleware: before(func(w http.ResponseWriter, r *http.Request) {
			if r.Body = http.MaxBytesReader(w, r.Body, 99); r.Header["X-Forwarded-For"] != nil {
				r.ParseForm()
			}
		}), request: post("a=1", "Content-Type", formType), handler: inspectForm, want: "a:[1]"},
		{name: "not a form", middleware: parse, request: post("{}", "Content-Type", "application/json"), want: `body "{}"`},
		{name: "invalid field", middleware: before(func(_ http.ResponseWriter, r *http.Request) { r.Header.Set("X-User", "\x00") }), want: "200", forwarded: "X-User"},
	}
	for _, size := range []int{20_000, 2_000_000} {
		body, whole := text(size), fmt.Sprint(size, " bytes")
		compressed := gzipped(body)
		limit := func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, int64(size)) }
		for _, s := range []scenario{
			{name: "parsed file", middleware: parse, request: postFile(size), handler: inspectForm, want: whole},
			{name: "gunzip", middleware: gunzip, request: post(compressed, "Content-Encoding", "gzip"), want: whole},
			{name: "gunzip truncated", middleware: gunzip, request: post(compressed[:len(compressed)-100], "Content-Encoding", "gzip"), want: "unexpected EOF"},
			{name: "at the limit", middleware: limit, request: post(body), want: "status 200"},
			{name: "over the limit", middleware: limit, request: post(body + "x"), want: "status 413"},
			{name: "over the limit, chunked", middleware: limit, request: chunked(post(body + body)), want: "status 413"},
			{name: "restored", middleware: restore, request: post(body), want: whole},
			{name: "consumed", middleware: consume, request: post(body), want: "200", forwarded: "has read the body"},
			{name: "consumed, chunked", middleware: consume, request: chunked(post(body)), want: "200", forwarded: "has read the body"},
			{name: "partly consumed", middleware: skip, request: chunked(post(body)), want: "200", forwarded: "on both replicas"},
			{name: "always decoded", middleware: decode, request: post(body), want: "200", forwarded: "on both replicas"},
		} {
			s.name += ", " + whole
			all = append(all, s)
		}
	}
	return all
}
