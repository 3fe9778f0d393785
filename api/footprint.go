package api

import (
	"math"
	"reflect"
)

const (
	// pieceBytes is the largest response, by footprint, that is encoded before it is written.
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
