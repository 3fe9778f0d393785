package difftest

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	gingzip "github.com/gin-contrib/gzip"
	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	chimw "github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v4"
	echomw "github.com/labstack/echo/v4/middleware"
)

func withChi(stack ...middleware) middleware {
	return func(h http.Handler) http.Handler {
		r := chi.NewRouter()
		r.Use(stack...)
		r.Handle("/*", h)
		return r
	}
}

func withEcho(stack ...echo.MiddlewareFunc) middleware {
	return func(h http.Handler) http.Handler {
		e := echo.New()
		e.Logger.SetOutput(io.Discard)
		e.Pre(stack...)
		e.Any("/*", echo.WrapHandler(h))
		return e
	}
}

func withGin(stack ...gin.HandlerFunc) middleware {
	return func(h http.Handler) http.Handler {
		g := gin.New()
		g.Use(stack...).Any("/*path", gin.WrapH(h))
		return g
	}
}

func recoveries() map[string]middleware {
	return map[string]middleware{"chi": withChi(chimw.Recoverer), "Echo": withEcho(echomw.Recover()), "Gin": withGin(gin.RecoveryWithWriter(io.Discard))}
}

func frameworkScenarios() []scenario {
	gin.SetMode(gin.ReleaseMode)
	csrf := withEcho(echomw.CSRFWithConfig(echomw.CSRFConfig{TokenLookup: "form:csrf"}))
	withoutCookie := func(w http.ResponseWriter, r *http.Request) { // it has the time
		w.Header().Del("Set-Cookie")
		inspectForm(w, r)
	}
	all := []scenario{
		{name: "chi Timeout", middleware: withChi(chimw.Timeout(time.Second)), handler: awaitCancel, want: "status 504"},
		{name: "chi Timeout, upgrade", middleware: withChi(chimw.Timeout(time.Second)), request: upgradeRequest, handler: upgrade, only: "HTTP/1.1", want: "ping"},
		{name: "chi RequestSize", middleware: withChi(chimw.RequestSize(10)), request: post(text(100)), want: "status 413"},
		{name: "chi AllowContentType", middleware: withChi(chimw.AllowContentType("text/plain")), request: post("", "Idempotency-Key", "k"), want: "status 200"},
		{name: "chi AllowContentEncoding", middleware: withChi(chimw.RequestSize(99), chimw.AllowContentEncoding("gzip")), request: chunked(post("x", "Content-Encoding", "gzip")), want: "status 200"},
		{name: "chi ClientIP", middleware: withChi(chimw.ClientIPFromXFF("10.0.0.0/8")), request: post("", "X-Forwarded-For", "192.0.2.1"), handler: func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, chimw.GetClientIP(r.Context()))
		}, want: "192.0.2.1"},
		{name: "Echo CSRF", middleware: csrf, request: post("csrf=token&a=1", "Content-Type", formType, "Cookie", "_csrf=token"), handler: withoutCookie, want: "a:[1]"},
		{name: "Echo CSRF, file", middleware: csrf, request: postFile(1e4), handler: withoutCookie, want: "10000 bytes"},
		{
			name: "Echo MethodOverride", middleware: withEcho(echomw.MethodOverrideWithConfig(echomw.MethodOverrideConfig{Getter: echomw.MethodFromForm("m")})),
			request: post("m=DELETE&a=1", "Content-Type", formType), handler: inspectForm, want: "handler: DELETE",
		},
		{name: "Echo Rewrite", middleware: withEcho(echomw.Rewrite(map[string]string{"^/*": "/v1/$1"})), request: request("GET", "/a", ""), want: "/v1/a"},
		{name: "Echo HTTPSRedirect", middleware: withEcho(echomw.HTTPSRedirect()), want: "status 200"},
		{name: "Echo BodyDump", middleware: withEcho(echomw.BodyDump(func(echo.Context, []byte, []byte) {})), request: post(text(1e6)), want: "1000000 bytes"},
		{name: "Echo ContextTimeout", middleware: withEcho(echomw.ContextTimeout(time.Second)), handler: awaitCancel, want: "deadline exceeded"},
		{name: "Echo BodyLimit", middleware: withEcho(echomw.BodyLimit("1M")), request: chunked(post(text(2e6))), handler: func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, n, errors.Is(err, echo.ErrStatusRequestEntityTooLarge))
		}, want: "0 true"},
		{name: "Gin Stream", handler: withGin(func(c *gin.Context) {
			c.Stream(func(io.Writer) bool { c.SSEvent("tick", 1); return false })
		})(respond(200, "")).ServeHTTP, want: "event:tick"},
	}
	stacks := map[string]middleware{
		"chi": withChi(chimw.RequestID, chimw.RequestLogger(silentLog{}), chimw.Recoverer, chimw.CleanPath, chimw.StripSlashes, chimw.GetHead, chimw.NoCache,
			chimw.BasicAuth("", map[string]string{"a": "b"}), chimw.Compress(1)),
		"Echo": withEcho(echomw.Recover(), echomw.RequestID(), echomw.Secure(), echomw.CORS(), echomw.RemoveTrailingSlash(), echomw.BodyLimit("9M"),
			echomw.Decompress(), echomw.Gzip()),
		"Gin": withGin(gin.LoggerWithWriter(io.Discard), gin.RecoveryWithWriter(io.Discard), gin.BasicAuth(gin.Accounts{"a": "b"}),
			gingzip.Gzip(1, gingzip.WithDecompressFn(gingzip.DefaultDecompressHandle))),
		"Gin with compression": withGin(gingzip.Gzip(1), gin.RecoveryWithWriter(io.Discard)),
	}
	get := request("GET", "/a/", "", "Accept-Encoding", "gzip", "Origin", "https://example.org")
	for _, s := range []scenario{
		{name: "request", request: get, want: "handler: GET"},
		{name: "compressed body", request: post(gzipped(text(2e4)), "Content-Encoding", "gzip"), want: "error <nil>"},
		{name: "large compressed body", request: post(gzipped(text(1e6)), "Content-Encoding", "gzip"), want: "error <nil>"},
		{name: "response", request: get, handler: respond(200, "hello", "Content-Type", "text/plain"), want: "hello"},
		{name: "untyped response", request: get, handler: respond(200, "<html>"), want: "<html>"},
		{name: "large response", request: get, handler: respond(200, text(1e6), "Content-Type", "text/plain", "Content-Length", "1000000"), want: "1000000 bytes"},
		{name: "error", request: get, handler: respond(404, text(1e4)), want: "10000 bytes"},
		{name: "panic", request: post(""), handler: func(http.ResponseWriter, *http.Request) { panic("bug") }, want: "status 500"},
		{name: "events", request: request("GET", "/", ""), handler: stream("Content-Type", "text/event-stream"), want: "complete true"},
		{name: "upgrade", request: upgradeRequest, handler: upgrade, only: "HTTP/1.1", want: "ping"},
	} {
		s.request = edit(s.request, func(r *http.Request) {
			r.SetBasicAuth("a", "b")
			r.Header.Set("X-Request-Id", "1")
		})
		for name, stack := range stacks {
			around, inside := s, s
			around.name, around.middleware = name+" around Route, "+s.name, stack
			if inside.name = name + " inside Serve, " + s.name; s.handler == nil {
				inside.handler = inspect
			}
			inside.handler = stack(inside.handler).ServeHTTP
			all = append(all, around, inside)
		}
	}
	return all
}

// pairScenarios puts every two of some middleware in front of Route, in both orders.
func pairScenarios() (all []scenario) {
	parts := map[string]middleware{
		"RequestSize": chimw.RequestSize(999), "AllowContentType": chimw.AllowContentType(formType), "Compress": chimw.Compress(1),
		"BodyLimit": withEcho(echomw.BodyLimit("1K")), "BodyDump": withEcho(echomw.BodyDump(func(echo.Context, []byte, []byte) {})),
		"ParseForm": before(func(_ http.ResponseWriter, r *http.Request) { r.ParseForm() }),
	}
	form := post("a=1", "Content-Type", formType)
	for a, outer := range parts {
		for b, inner := range parts {
			for name, r := range map[string]func() *http.Request{"GET": nil, "empty POST": post(""), "chunked form": chunked(form)} {
				if a != b {
					all = append(all, scenario{name: a + ", " + b + ", " + name, middleware: withChi(outer, inner), request: r, handler: inspectForm, want: "status 200"})
				}
			}
		}
	}
	return all
}

// silentLog makes chi's logger wrap the ResponseWriter, and print nothing.
type silentLog struct{}

func (l silentLog) NewLogEntry(*http.Request) chimw.LogEntry      { return l }
func (silentLog) Write(int, int, http.Header, time.Duration, any) {}
func (silentLog) Panic(any, []byte)                               {}
