package asynclog

import (
	"encoding"
	"encoding/json"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
)

const attrSize = 40 // without text

// copyAttr returns a copy of a and its estimated size. The caller may modify
// the original as soon as the log call returns, before the handler reads it.
func copyAttr(a slog.Attr) (slog.Attr, int) {
	size := 0
	switch a.Value = a.Value.Resolve(); a.Value.Kind() {
	case slog.KindString:
		size = len(a.Value.String())
	case slog.KindGroup:
		var group []slog.Attr
		group, size = copyAttrs(a.Value.Group())
		a.Value = slog.GroupValue(group...)
	case slog.KindAny:
		var v any
		v, size = copyValue(a.Value.Any())
		a.Value = slog.AnyValue(v)
	}
	return a, attrSize + len(a.Key) + size
}

func copyAttrs(attrs []slog.Attr) (copies []slog.Attr, total int) {
	for _, a := range attrs {
		a, size := copyAttr(a)
		copies, total = append(copies, a), total+size
	}
	return copies, total
}

// copyValue keeps the type of errors, scalars and common slices, and formats
// everything else.
func copyValue(v any) (out any, size int) {
	defer func() {
		if recover() != nil { // slog's handlers also survive a method of v that panics
			out = fmt.Sprintf("%+v", v)
		}
	}()
	switch v := v.(type) {
	case nil:
		return nil, 0
	case error:
		return v, len(v.Error())
	case []byte:
		return slices.Clone(v), len(v)
	case []string:
		for _, s := range v {
			size += attrSize + len(s)
		}
		return slices.Clone(v), size
	}
	switch rv := reflect.ValueOf(v); {
	case rv.Kind() == reflect.String:
		return v, rv.Len()
	case rv.Kind() <= reflect.Complex128:
		return v, 0
	}
	f := formatted{text: textOf(v)}
	f.json, f.jsonErr = json.Marshal(v)
	return f, len(f.text) + len(f.json)
}

func textOf(v any) string {
	if m, ok := v.(encoding.TextMarshaler); ok {
		if text, err := m.MarshalText(); err == nil {
			return string(text)
		}
	}
	return fmt.Sprintf("%+v", v)
}

// formatted is a value as slog's text and JSON handlers write it.
type formatted struct {
	text    string
	json    []byte
	jsonErr error
}

func (f formatted) String() string               { return f.text }
func (f formatted) MarshalJSON() ([]byte, error) { return f.json, f.jsonErr }
