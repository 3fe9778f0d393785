package userfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDecode(t *testing.T) {
	for name, c := range map[string]struct{ in, want string }{
		"empty":               {"", ""},
		"one byte":            {"a", "a"},
		"UTF-8":               {"é\n", "é\n"},
		"UTF-8 with mark":     {"\uFEFFa\n", "a\n"},
		"two marks":           {"\uFEFF\uFEFFa", "a"},
		"concatenated":        {"\uFEFFa\r\n\uFEFFb\r\n", "a\nb\n"},
		"mark inside a line":  {"a\uFEFFb", "a\uFEFFb"},
		"CR":                  {"a\rb\r", "a\nb\n"},
		"CR inside a line":    {"a\rb\n", "a\rb\n"},
		"Latin-1":             {"caf\xe9", "caf\xe9"},
		"UTF-16LE with mark":  {"\xff\xfe\xe9\x00\r\x00\n\x00", "é\n"},
		"UTF-16BE with mark":  {"\xfe\xff\x00a\xd8\x3d\xde\x00", "a😀"},
		"UTF-16LE":            {"a\x00\x3d\xd8\x00\xde", "a😀"},
		"UTF-16BE":            {"\x00a\x00b", "ab"},
		"UTF-16, LF appended": {"a\x00b\x00\n", "ab"},
		"UTF-32LE with mark":  {"\xff\xfe\x00\x00a\x00\x00\x00", "a"},
		"UTF-32BE":            {"\x00\x00\x00a\x00\x01\xf6\x00", "a😀"},
	} {
		if got, err := Decode([]byte(c.in)); string(got) != c.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
	}
	for _, in := range []string{"\xff\xfea\x00b", "\xff\xfe\x3d\xd8", "\xff\xfe\x3d\xd8a\x00", "\xff\xfe\x00\xdea\x00", "a\x00\x00\x00\x00\x00\x11\x00"} {
		if got, err := Decode([]byte(in)); err == nil || !strings.Contains(err.Error(), "save it as UTF-8") {
			t.Errorf("Decode(%q) = %q, %v; want an error with the fix", in, got, err)
		}
	}
}

func TestReadLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for _, c := range []struct{ in, want, err string }{
		{in: "\xff\xfea\x00", want: "a"},
		{in: strings.Repeat("a", 1<<20), want: strings.Repeat("a", 1<<20)},
		{in: strings.Repeat("a", 1<<20+1), err: path + " is larger than 1 MiB"},
		{in: "\xff\xfea", err: path + ": the text begins as UTF-16"},
	} {
		if err := os.WriteFile(path, []byte(c.in), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := ReadLimit(path, 1<<20)
		if string(got) != c.want || (err == nil) != (c.err == "") || err != nil && !strings.HasPrefix(err.Error(), c.err) {
			t.Errorf("%.20q: got %.20q, %v; want %.20q, %s", c.in, got, err, c.want, c.err)
		}
	}
}
