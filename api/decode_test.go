package api

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/wire"
)

// FuzzDecodeJSON checks that only valid JSON and Unicode are accepted.
func FuzzDecodeJSON(f *testing.F) {
	for _, s := range []string{
		`[]`, `{ }`, ` [ 1 , [2,{"a":3}] ,"],\"\\" ] `, `{"a:" : {"b":[]}, "\u0061":null}`, `{"workloads":[{"key":"a","labels":{"k":"v"}},null]}`,
		`"\ud83d\ude00"`, `"\ud83d"`, `"\ude00\ud83d"`, `"\\ud83d"`, `"\ud83d\n"`, `{} {}`, "\v{}", "\xff\xfe", "\ufeff{}",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		err := decodeJSON(body, new(wire.PutGroupRequest))
		if text, err := userfile.Decode(body); err == nil {
			body = text
		}
		raw := bytes.TrimSpace(body)
		if !json.Valid(body) || !utf8.Valid(body) {
			if err == nil && len(raw) > 0 {
				t.Fatal("invalid JSON was accepted")
			}
			return
		}
		dec := json.NewDecoder(bytes.NewReader(raw))
		token, _ := dec.Token()
		if first, isString := token.(string); isString {
			written := bytes.ContainsRune(raw, utf8.RuneError) || bytes.Contains(bytes.ToLower(raw), []byte(`\ufffd`))
			err := decodeJSON([]byte(`{"name":`+string(raw)+`}`), new(struct {
				Name string `json:"name"`
			}))
			if !written && (err != nil) != strings.ContainsRune(first, utf8.RuneError) {
				t.Fatalf("got %v for %q", err, first)
			}
		}
	})
}

func TestDecodeJSON_NullIsAbsent(t *testing.T) {
	var req struct {
		Wait    wire.Duration   `json:"wait"`
		Without wire.Names      `json:"without"`
		Config  json.RawMessage `json:"config"`
		Args    []string        `json:"args"`
	}
	err := decodeJSON([]byte(`{"wait": null, "without": null, "config": null, "args": null}`), &req)
	if err != nil || !reflect.ValueOf(req).IsZero() {
		t.Errorf("got %+v, %v", req, err)
	}
}

// The names within a worker's config have no limits, and base64 may have line breaks.
func TestDecodeJSON_AcceptsWhatToolsWrite(t *testing.T) {
	var req struct {
		Config json.RawMessage `json:"config"`
		Value  []byte          `json:"value"`
	}
	config := `{"labels": [` + strings.Repeat("1, ", 1000) + `1]}`
	err := decodeJSON([]byte(`{"value": "YWJj\nZGVm\n", "config": `+config+`}`), &req)
	if err != nil || string(req.Value) != "abcdef" || string(req.Config) != config {
		t.Errorf("got %.100s and %q, %v", req.Config, req.Value, err)
	}
}

// A second list would silently replace the first.
func TestDecodeJSON_BatchHasOneList(t *testing.T) {
	for body, want := range map[string]string{`{"items": [], "items": [{}]}`: "items is given twice", `{"items": 1}`: "items must be a list"} {
		err := decodeJSON([]byte(body), new(batchRequest), jsontext.AllowDuplicateNames(true))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", body, err, want)
		}
	}
}

func BenchmarkDecodeJSON(b *testing.B) {
	body := []byte(`{"key":"orders/1234","session_id":"0123456789abcdef0123456789abcdef","holder":"ABCDEFGHIJKLMNOPQRSTUVWXYZ"}`)
	for b.Loop() {
		if err := decodeJSON(body, new(wire.AcquireRequest)); err != nil {
			b.Fatal(err)
		}
	}
}
