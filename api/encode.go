package api

import (
	"bytes"
	"encoding/json"
	"io"
	"math"
	"reflect"
)

const (
	// pieceBytes is the most of a response, by footprint, that is encoded at once. Only an
	// entry without lists can be larger.
	pieceBytes = 64 << 10
	// maxEscape is the most bytes of JSON for one byte of text.
	maxEscape = len(`\u003c`)
	// The memory of a map, and of each of its entries without the text.
	mapBytes, mapEntryBytes = 256, 80
)

// footprint estimates the memory that v keeps alive. It includes text that v shares with the
// replicated state, because the state may drop that text first.
func footprint(v any) int {
	if v == nil {
		return 0
	}
	return footprintUpTo(reflect.ValueOf(v), math.MaxInt)
}

// footprintUpTo is like footprint, but may stop counting above limit.
func footprintUpTo(v reflect.Value, limit int) int {
	return int(v.Type().Size()) + referenced(v, limit)
}

// referenced returns the footprint of what the exported parts of v point to.
func referenced(v reflect.Value, limit int) (n int) {
	if !v.CanInterface() {
		return 0
	}
	switch v.Kind() {
	case reflect.String:
		return v.Len()
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			return footprintUpTo(v.Elem(), limit)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			n += referenced(v.Field(i), limit)
		}
	case reflect.Slice:
		n = v.Cap() * int(v.Type().Elem().Size())
		for i := 0; isList(v) && i < v.Len() && n <= limit; i++ {
			n += referenced(v.Index(i), limit)
		}
	case reflect.Map:
		if !v.IsNil() {
			return mapBytes + v.Len()*mapEntryBytes + referencedByMap(v, limit)
		}
	}
	return n
}

func referencedByMap(v reflect.Value, limit int) (n int) {
	if labels, ok := v.Interface().(map[string]string); ok { // reflection would allocate for each entry
		for key, value := range labels {
			n += len(key) + len(value)
		}
		return n
	}
	for entry := v.MapRange(); entry.Next(); {
		n += referenced(entry.Key(), limit) + referenced(entry.Value(), limit)
	}
	return n
}

// isList reports whether v is a slice that is encoded as a JSON array.
func isList(v reflect.Value) bool {
	return v.Kind() == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8
}

func fitsOnePiece(v reflect.Value) bool { return footprintUpTo(v, pieceBytes) <= pieceBytes }

// pieceEncoder writes the same bytes as json.Marshal, but encodes long lists a piece at a time.
// It writes nothing after its first error.
type pieceEncoder struct {
	w   io.Writer
	buf bytes.Buffer
	err error
}

func (e *pieceEncoder) write(b ...byte) {
	if e.err == nil {
		_, e.err = e.w.Write(b)
	}
}

// marshal returns the JSON of v, which is valid until the next call.
func (e *pieceEncoder) marshal(v any) []byte {
	if e.buf.Reset(); e.err == nil {
		e.err = json.NewEncoder(&e.buf).Encode(v)
	}
	return bytes.TrimSpace(e.buf.Bytes())
}

// value writes v, and splits the lists in it if it is a struct.
func (e *pieceEncoder) value(v reflect.Value) {
	if v.Kind() != reflect.Struct {
		e.write(e.marshal(v.Interface())...)
		return
	}
	outline := reflect.New(v.Type()).Elem()
	outline.Set(v)
	lists := map[string]func(){}
	for name, i := range jsonFields(v.Type()) {
		if list := v.Field(i); isList(list) && list.Len() > 0 {
			outline.Field(i).Set(reflect.MakeSlice(list.Type(), 1, 1)) // an empty list may be omitted
			lists[name] = func() { e.entries(list) }
		}
	}
	e.object(outline.Interface(), lists)
}

// object writes outline, and calls the functions in lists for the entries of the named fields.
func (e *pieceEncoder) object(outline any, lists map[string]func()) {
	e.write('{')
	var separator []byte
	for quoted, value := range elements(bytes.Clone(e.marshal(outline))) {
		e.write(separator...)
		e.write(quoted...)
		e.write(':')
		if entries := lists[string(quoted[1:len(quoted)-1])]; entries != nil {
			e.write('[')
			entries()
			e.write(']')
		} else {
			e.write(value...)
		}
		separator = []byte{','}
	}
	e.write('}')
}

// entries writes a list without its brackets.
func (e *pieceEncoder) entries(list reflect.Value) {
	for start, end := 0, 0; start < list.Len() && e.err == nil; start = end {
		for size := 0; end < list.Len(); end++ {
			if size += footprintUpTo(list.Index(end), pieceBytes); size > pieceBytes {
				break
			}
		}
		if start > 0 {
			e.write(',')
		}
		if end == start {
			e.value(list.Index(start))
			end++
		} else if piece := e.marshal(list.Slice(start, end).Interface()); e.err == nil {
			e.write(piece[1 : len(piece)-1]...)
		}
	}
}
