package route

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
)

// This file looks into request bodies by reflection, where package http has no API. Types come from
// public constructors where there is one. A function that needs a private field says what happens if a
// later Go lacks it, and inspect_test.go then fails.

// maxLayers ends the search in readers that refer to each other.
const maxLayers = 100

var (
	http1BodyType = func() reflect.Type {
		req, _ := http.ReadRequest(bufio.NewReader(strings.NewReader("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n"))) // it is valid
		return structOf(req.Body)
	}()
	limitType  = structOf(http.MaxBytesReader(nil, http.NoBody, 0))
	writerType = reflect.TypeFor[http.ResponseWriter]()
)

// structOf returns the type of v, or the type that it points to.
func structOf(v any) reflect.Type {
	t := reflect.TypeOf(v)
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// isOriginal reports whether body is the one that http.Server has made. A body that it does not
// recognize is forwarded like one that a middleware has replaced: whole, but perhaps without a length.
func isOriginal(body io.Reader) bool {
	t := structOf(body)
	if t.Kind() != reflect.Struct || t == limitType {
		return false
	}
	// The reader that sends "100 Continue" refers to the response.
	return readsConnection(t) || t.PkgPath() == "net/http" &&
		slices.ContainsFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool { return f.Type.Implements(writerType) })
}

// readsConnection reports whether the struct t is the innermost body of an HTTP/1 or HTTP/2 request.
func readsConnection(t reflect.Type) bool {
	return t == http1BodyType || strings.Contains(t.PkgPath(), "net/http") && strings.HasSuffix(t.Name(), "requestBody")
}

// hasMore reports whether the server's body is known not to be at its end. A read would tell, but also
// send "100 Continue". Without the private field, that response does not wait for the owner's handler.
func hasMore(layers []reflect.Value) bool {
	return slices.ContainsFunc(layers, func(v reflect.Value) bool {
		ended := field(v, "sawEOF")
		return readsConnection(v.Type()) && ended.IsValid() && ended.IsZero()
	})
}

// lengthInMemory returns the length of a buffer in an io.NopCloser, or -1 for any other body.
func lengthInMemory(body io.Reader) int64 {
	if v := reflect.ValueOf(body); v.Type() == reflect.TypeOf(io.NopCloser(new(bytes.Reader))) {
		if v = field(v, "Reader"); v.CanAddr() {
			v = v.Addr()
		}
		if v.IsValid() {
			if r, ok := v.Interface().(interface{ Len() int }); ok {
				return int64(r.Len())
			}
		}
	}
	return -1
}

// layersOf returns the structs of body and of the readers that it wraps, outermost first.
func layersOf(body io.Reader) (layers []reflect.Value) {
	reader, queue := reflect.TypeFor[io.Reader](), []reflect.Value{reflect.ValueOf(body)}
	for i := 0; i < min(len(queue), maxLayers); i++ {
		v := field(queue[i])
		if v.Kind() != reflect.Struct {
			continue
		}
		if layers = append(layers, v); readsConnection(v.Type()) {
			continue
		}
		for _, f := range v.Fields() {
			switch t := f.Type(); {
			case t == reflect.TypeFor[[]io.Reader]():
				for _, element := range f.Seq2() {
					queue = append(queue, element)
				}
			case t.Implements(reader), t.Kind() == reflect.Struct && reflect.PointerTo(t).Implements(reader):
				queue = append(queue, f)
			}
		}
	}
	return layers
}

// field follows pointers, interfaces and a path of field names. It returns the zero Value if it cannot.
func field(v reflect.Value, path ...string) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	if len(path) == 0 {
		return v
	}
	if v.Kind() == reflect.Struct {
		if f, ok := v.Type().FieldByName(path[0]); ok && len(f.Index) == 1 {
			return field(v.Field(f.Index[0]), path[1:]...)
		}
	}
	return reflect.Value{}
}

func isSet(v reflect.Value, path ...string) bool {
	v = field(v, path...)
	return v.IsValid() && !v.IsZero()
}

// hadBytes reports whether a body of unknown length, which is at its end, is known to have had any bytes.
// Without the private fields, a consumed body is forwarded empty, as a local handler would get it.
func hadBytes(layers []reflect.Value) bool {
	for _, v := range layers {
		switch t := v.Type(); {
		case t == reflect.TypeFor[bytes.Reader](), t == reflect.TypeFor[strings.Reader]():
			return isSet(v, "i")
		case t == reflect.TypeFor[gzip.Reader](): // its source has bytes even if it has none
			return isSet(v, "decompressor", "dict", "wrPos") || isSet(v, "decompressor", "dict", "full")
		case readsConnection(t) && isSet(v, "sawEOF"): // HTTP/1 keeps the line break after a chunk, and HTTP/2 counts
			return isSet(v, "src", "buf") || isSet(v, "stream", "bodyBytes")
		}
	}
	return false
}

// detachLimits takes the ResponseWriter away from each http.MaxBytesReader. At its limit, such a reader
// sets "Connection: close", which is a concurrent map write if another goroutine is responding.
func detachLimits(layers []reflect.Value) {
	for _, v := range layers {
		if v.Type() != limitType {
			continue
		}
		for _, f := range v.Fields() {
			if f.Type().Implements(writerType) && f.CanAddr() {
				reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem().SetZero()
			}
		}
	}
}
