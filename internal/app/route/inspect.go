package route

import (
	"bytes"
	"io"
	"reflect"
	"strings"
)

// This file looks into request bodies by reflection, where package http has no API. A field that a
// later Go lacks counts as unset, and the differential test then fails.

// maxLayers ends the search in readers that refer to each other.
const maxLayers = 100

// inspectBody reports whether body is that of http.Server and has been read to its end, and its length
// if it is in memory, or -1.
func inspectBody(body io.Reader) (original, ended bool, length int64) {
	v := reflect.Indirect(reflect.ValueOf(body))
	if v.Kind() != reflect.Struct {
		return false, false, -1
	}
	if strings.Contains(v.Type().PkgPath(), "net/http") {
		f := v.FieldByName("sawEOF")
		return f.IsValid(), f.IsValid() && !f.IsZero(), -1
	}
	if v.Type() == reflect.TypeOf(io.NopCloser(new(bytes.Reader))) {
		if r, ok := v.Field(0).Interface().(interface{ Len() int }); ok {
			return false, false, int64(r.Len())
		}
	}
	return false, false, -1
}

// layersOf returns the structs of body and of the readers that it wraps, outermost first.
func layersOf(body io.Reader) (layers []reflect.Value) {
	reader, queue := reflect.TypeFor[io.Reader](), []reflect.Value{reflect.ValueOf(body)}
	for i := 0; i < min(len(queue), maxLayers); i++ {
		v := field(queue[i])
		if v.Kind() != reflect.Struct {
			continue
		}
		if layers = append(layers, v); field(v, "sawEOF").IsValid() {
			continue // the server's body wraps its connection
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
func hadBytes(layers []reflect.Value) bool {
	for _, v := range layers {
		switch name := v.Type().String(); {
		case name == "bytes.Reader", name == "strings.Reader":
			return isSet(v, "i")
		case name == "gzip.Reader": // its source has bytes even if it has none
			return isSet(v, "decompressor", "dict", "wrPos") || isSet(v, "decompressor", "dict", "full")
		case isSet(v, "sawEOF"): // HTTP/1 keeps the line break after a chunk, and HTTP/2 counts
			return isSet(v, "src", "buf") || isSet(v, "stream", "bodyBytes")
		}
	}
	return false
}

// detachLimits takes the ResponseWriter away from each http.MaxBytesReader. At its limit, such a reader
// sets "Connection: close", which is a concurrent map write if another goroutine is responding.
func detachLimits(layers []reflect.Value) {
	for _, v := range layers {
		if v.Type().String() != "http.maxBytesReader" {
			continue
		}
		if w := v.FieldByName("w"); w.CanAddr() {
			reflect.NewAt(w.Type(), w.Addr().UnsafePointer()).Elem().SetZero()
		}
	}
}
