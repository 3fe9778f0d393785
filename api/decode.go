package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/config/userfile"
)

// maxElements bounds the lists and maps of requests, by field name. A field that
// is missing here accepts no elements.
var maxElements = map[string]int{
	"workloads": fsm.MaxWorkloads,
	"samples":   fsm.MaxWorkloads,
	"without":   fsm.MaxMembers,
	"labels":    fsm.MaxLabels,
	"args":      fsm.MaxWorkerArgs,
	"env":       fsm.MaxWorkerEnv,
	"unset_env": fsm.MaxWorkerEnv,
	"tags":      fsm.MaxWorkerTags,
}

// freeText holds the fields that describe a run. They often carry a program's output, which
// must not fail a release or a record, so invalid Unicode in them is replaced.
var freeText = map[string]bool{"failure": true, "detail": true, "outcome": true}

// undecoded is a value that decodeJSON leaves to its caller. raw is valid JSON, or nil if the value
// is absent or null.
type undecoded struct{ raw []byte }

// decode is decodeJSON for a value that is an object.
func (u undecoded) decode(into any) error {
	return decodeStruct(u.raw, reflect.ValueOf(into).Elem(), "")
}

// decodeJSON strictly decodes body into the struct that into points to. Names must match
// exactly. An unknown or repeated name, a wrong type, trailing data or invalid UTF-8 gives an
// error that names the problem. An empty body is an empty object. Lists and maps are counted
// before they are allocated.
func decodeJSON(body []byte, into any) error {
	body, err := userfile.Decode(body) // a body is often a file, as with curl -d @FILE
	if err != nil {
		return invalid("the body is not JSON: %v: send it as UTF-8", err)
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}
	if !json.Valid(body) {
		if err := json.NewDecoder(bytes.NewReader(body)).Decode(new(json.RawMessage)); err != nil {
			return invalid("the body is not JSON: %v", err)
		}
		return invalid("the body has data after its JSON object")
	}
	return decodeStruct(bytes.TrimSpace(body), reflect.ValueOf(into).Elem(), "")
}

func decodeStruct(raw json.RawMessage, v reflect.Value, path string) error {
	if raw[0] != '{' {
		return invalid("%s must be a JSON object", cmp.Or(path, "the body"))
	}
	fields := jsonFields(v.Type())
	seen := make([]bool, v.NumField())
	for quoted, value := range elements(raw) {
		// The only error is invalid Unicode. It is replaced by U+FFFD, so the name matches no field.
		text, _ := jsontext.AppendUnquote(make([]byte, 0, 32), bytes.TrimSpace(quoted))
		name := string(text)
		full := name
		if path != "" {
			full = path + "." + name
		}
		i, known := fields[name]
		if !known {
			return invalid("unknown field %.100q; valid fields: %s", full, strings.Join(slices.Sorted(maps.Keys(fields)), ", "))
		}
		if seen[i] {
			return invalid("field %q is given twice", full)
		}
		seen[i] = true
		if isCollection(v.Field(i).Type()) {
			if n := countElements(value); n > maxElements[name] {
				return validationError([]string{fmt.Sprintf("%s has %d entries, at most %d are allowed", full, n, maxElements[name])})
			}
		}
		if err := decodeValue(value, v.Field(i), full); err != nil {
			return err
		}
	}
	return nil
}

// isCollection reports whether decoding into t allocates for each element.
func isCollection(t reflect.Type) bool {
	return t.Kind() == reflect.Map || t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8
}

func decodeValue(raw json.RawMessage, v reflect.Value, path string) error {
	if string(raw) == "null" {
		return nil
	}
	switch into := v.Addr().Interface().(type) {
	case *undecoded:
		into.raw = raw
		return nil
	case *string:
		if text, ok := literal(raw); ok {
			*into = string(text)
			return nil
		}
	case *[]byte:
		if raw[0] != '"' || json.Unmarshal(raw, into) != nil {
			return invalid("%s must be a string in standard base64, with padding", path)
		}
		return nil
	case *uint64:
		if n, err := strconv.ParseUint(string(raw), 10, 64); err == nil {
			*into = n
			return nil
		}
	}
	if _, custom := v.Addr().Interface().(json.Unmarshaler); !custom {
		switch {
		case v.Kind() == reflect.Struct:
			return decodeStruct(raw, v, path)
		case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
			return decodeList(raw, v, path)
		}
	}
	if err := json.Unmarshal(raw, v.Addr().Interface()); err != nil {
		if wrong := (*json.UnmarshalTypeError)(nil); errors.As(err, &wrong) {
			return invalid("%s must be %s, not %.100s", path, describeType(v.Type()), wrong.Value)
		}
		return invalid("%s %v", path, err)
	}
	switch {
	case freeText[path]:
	case !utf8.Valid(raw):
		return invalid("%s is not valid UTF-8", path)
	case !raw.IsValid(jsontext.AllowDuplicateNames(true)): // raw is valid JSON and UTF-8, so only an escape can fail
		return invalid("%s has half of a surrogate pair, which is not valid Unicode", path)
	}
	return nil
}

// decodeList decodes a slice of structs with the same rules as decodeJSON.
func decodeList(raw json.RawMessage, v reflect.Value, path string) error {
	if raw[0] != '[' {
		return invalid("%s must be a list", path)
	}
	v.Set(reflect.MakeSlice(v.Type(), 0, countElements(raw)))
	for _, e := range elements(raw) {
		i := v.Len()
		v.SetLen(i + 1)
		if err := decodeStruct(e, v.Index(i), fmt.Sprintf("%s[%d]", path, i)); err != nil {
			return err
		}
	}
	return nil
}

// fieldsByType caches the results of jsonFields.
var fieldsByType sync.Map

// jsonFields returns the indexes of a struct's fields by their JSON names. The caller must not
// modify the result.
func jsonFields(t reflect.Type) map[string]int {
	if fields, ok := fieldsByType.Load(t); ok {
		return fields.(map[string]int)
	}
	fields := make(map[string]int, t.NumField())
	for i := range t.NumField() {
		if name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ","); name != "" && name != "-" {
			fields[name] = i
		}
	}
	fieldsByType.Store(t, fields)
	return fields
}

func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return describeType(t.Elem())
	case reflect.Float64:
		return "a number"
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Map:
		return "an object of strings"
	case reflect.Slice:
		return "a list of strings"
	default:
		return "a whole number"
	}
}
