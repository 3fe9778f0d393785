package route

import (
	"net/http"
	"reflect"
	"runtime"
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

// controllerOf returns a controller for the deadlines of w.
func controllerOf(w http.ResponseWriter) *http.ResponseController {
	return http.NewResponseController(innermost(w))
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

// abort ends a response so that the client cannot take it for complete, even if a middleware recovers
// from panics. It returns only if req does not come from an http.Server.
func abort(w http.ResponseWriter, req *http.Request) {
	if req.Context().Value(http.ServerContextKey) == nil {
		return
	}
	if controllerOf(w).SetWriteDeadline(time.Unix(1, 0)) == nil {
		panic(http.ErrAbortHandler)
	}
	if reflect.TypeOf(innermost(w)).String() == "*http.timeoutWriter" {
		// http.TimeoutHandler would not notice Goexit. It has sent nothing yet.
		w.Header().Set("Content-Length", "1000000000000")
		panic(http.ErrAbortHandler)
	}
	runtime.Goexit() // the server treats it like that panic, and no middleware can recover from it
}
