package route

import (
	"context"
	"net/http"
	"reflect"
	"runtime"
	"strings"
	"time"
)

// This file controls a response through the ResponseWriters that middleware has wrapped around it.

// unwrap returns the ResponseWriter that w wraps, or nil. Many wrappers embed it and have no Unwrap.
func unwrap(w http.ResponseWriter) (inner http.ResponseWriter) {
	if u, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return u.Unwrap()
	}
	if v := reflect.Indirect(reflect.ValueOf(w)); v.Kind() == reflect.Struct {
		if f, ok := v.Type().FieldByName("ResponseWriter"); ok && len(f.Index) == 1 {
			inner, _ = v.Field(f.Index[0]).Interface().(http.ResponseWriter)
		}
	}
	return inner
}

// innermost returns the server's ResponseWriter, or the wrapper that hides it.
func innermost(w http.ResponseWriter) http.ResponseWriter {
	for inner := unwrap(w); inner != nil; inner = unwrap(w) {
		w = inner
	}
	return w
}

// deadlines sets the deadlines of a request, unless the server may have finished it. A timeout
// middleware returns while its handler still runs, and the server then reuses the connection.
type deadlines struct {
	w           http.ResponseWriter
	ctx         context.Context // the server cancels it before it finishes the request
	synchronous bool            // the server waits for the handler
}

// deadlinesOf must be called on the handler's goroutine.
func deadlinesOf(w http.ResponseWriter, req *http.Request) deadlines {
	return deadlines{w, req.Context(), req.Context().Value(http.ServerContextKey) != nil && onServerGoroutine()}
}

// onServerGoroutine reports whether an HTTP/1 or HTTP/2 server has started the calling goroutine.
// Only private names tell. If a later Go changes them, a request is treated as if it were behind a
// timeout middleware: the timeouts of this replica's server apply too. inspect_test.go then fails.
func onServerGoroutine() bool {
	for stack := make([]uintptr, 64); ; stack = make([]uintptr, 4*len(stack)) {
		if n := runtime.Callers(0, stack); n < len(stack) {
			name := runtime.FuncForPC(stack[n-2] - 1).Name() // the last is runtime.goexit
			return name == "net/http.(*conn).serve" || strings.HasSuffix(name, "serverConn).runHandler")
		}
	}
}

func (d deadlines) setRead(t time.Time) bool {
	return d.set((*http.ResponseController).SetReadDeadline, t)
}

func (d deadlines) setWrite(t time.Time) bool {
	return d.set((*http.ResponseController).SetWriteDeadline, t)
}

func (d deadlines) set(method func(*http.ResponseController, time.Time) error, t time.Time) bool {
	defer func() { _ = recover() }() // HTTP/2 panics if the request finishes after the check
	return (d.synchronous || d.ctx.Err() == nil) && method(http.NewResponseController(innermost(d.w)), t) == nil
}

// canFlush reports whether a flush reaches the client. Some wrappers panic if it does not.
func canFlush(w http.ResponseWriter) bool {
	for ; w != nil; w = unwrap(w) {
		switch w.(type) {
		case http.Flusher, interface{ FlushError() error }, interface{ Unwrap() http.ResponseWriter }:
		default:
			return false
		}
	}
	return true
}

// keepBody stops an HTTP/1 server from discarding the rest of the request's body before it responds.
func keepBody(w http.ResponseWriter) { w.Header().Set("Connection", "close") }

// behindTimeoutHandler reports whether w leads to http.TimeoutHandler. The other writers that package
// http passes to a handler have deadlines.
func behindTimeoutHandler(w http.ResponseWriter) bool {
	w = innermost(w)
	_, hasDeadline := w.(interface{ SetWriteDeadline(time.Time) error })
	return !hasDeadline && structOf(w).PkgPath() == "net/http"
}

// abort ends a response so that the client cannot take it for complete, even if a middleware recovers
// from panics. It may return if no http.Server would recover from one.
func abort(w http.ResponseWriter, req *http.Request) {
	if req.Context().Value(http.ServerContextKey) == nil {
		return
	}
	if d := deadlinesOf(w, req); d.setWrite(time.Unix(1, 0)) {
		if !d.synchronous {
			return
		}
		panic(http.ErrAbortHandler)
	}
	if behindTimeoutHandler(w) {
		// http.TimeoutHandler would not notice Goexit. It has sent nothing yet.
		w.Header().Set("Content-Length", "1000000000000")
		panic(http.ErrAbortHandler)
	}
	runtime.Goexit() // the server treats it like that panic, and no middleware can recover from it
}
