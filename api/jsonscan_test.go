package api

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/wire"
)

// FuzzJSONScan compares the scanner with encoding/json.
func FuzzJSONScan(f *testing.F) {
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
		switch first, _ := dec.Token(); first := first.(type) {
		case string:
			written := bytes.ContainsRune(raw, utf8.RuneError) || bytes.Contains(bytes.ToLower(raw), []byte(`\ufffd`))
			err := decodeJSON([]byte(`{"name":`+string(raw)+`}`), new(struct {
				Name string `json:"name"`
			}))
			if !written && (err != nil) != strings.ContainsRune(first, utf8.RuneError) {
				t.Fatalf("got %v for %q", err, first)
			}
		case json.Delim:
			for name, value := range elements(raw) {
				if first == '{' {
					var got string
					if want, _ := dec.Token(); json.Unmarshal(name, &got) != nil || got != want {
						t.Fatalf("name %s, want %v", name, want)
					}
				}
				var want json.RawMessage
				if err := dec.Decode(&want); err != nil || !bytes.Equal(value, want) {
					t.Fatalf("value %s, want %s (%v)", value, want, err)
				}
			}
			if dec.More() {
				t.Fatal("elements are missing")
			}
		}
	})
}
