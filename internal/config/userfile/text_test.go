package userfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDecode(t *testing.T) {
	for name, c := range map[string]struct{ in, want string }{
		"empty":                {"", ""},
		"one byte":             {"a", "a"},
		"UTF-8":                {"é\n", "é\n"},
		"UTF-8 with mark":      {"\uFEFFa\n", "a\n"},
		"two marks":            {"\uFEFF\uFEFFa", "a"},
		"concatenated":         {"\uFEFFa\r\n\uFEFFb\r\n", "a\nb\n"},
		"mark inside a line":   {"a\uFEFFb", "a\uFEFFb"},
		"CR":                   {"a\rb\r", "a\nb\n"},
		"CR inside a line":     {"a\rb\n", "a\rb\n"},
		"Latin-1":              {"caf\xe9", "caf\xe9"},
		"UTF-16LE with mark":   {"\xff\xfe\xe9\x00\r\x00\n\x00", "é\n"},
		"UTF-16BE with mark":   {"\xfe\xff\x00a\xd8\x3d\xde\x00", "a😀"},
		"Latin-1 after a mark": {"\uFEFFcaf\xe9", "caf\xe9"},
		"U+FFFD in UTF-8":      {"\uFEFF\uFFFD\r\n", "\uFFFD\n"},
		"UTF-16 that grows":    {"\xff\xfe" + strings.Repeat("\xac\x20", 1000), strings.Repeat("€", 1000)},
	} {
		if got, err := Decode([]byte(c.in)); string(got) != c.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
	}
	for name, in := range map[string]string{
		"UTF-16LE without mark": "a\x00b\x00",
		"UTF-16BE without mark": "\x00a\x00b",
		"UTF-32LE":              "\xff\xfe\x00\x00a\x00\x00\x00",
		"UTF-32BE":              "\x00\x00\xfe\xff\x00\x00\x00a",
		"NUL in UTF-8":          "a\n\x00",
		"odd length":            "\xff\xfea\x00b",
		"LF appended":           "\xff\xfea\x00\n",
		"high surrogate at end": "\xff\xfe\x3d\xd8",
		"lone high surrogate":   "\xff\xfe\x3d\xd8a\x00",
		"lone low surrogate":    "\xff\xfe\x00\xdea\x00",
		"two low surrogates":    "\xfe\xff\xde\x00\xde\x00",
	} {
		if got, err := Decode([]byte(in)); err == nil || !strings.Contains(err.Error(), "UTF-16") {
			t.Errorf("%s: got %q, %v; want an error that names the encoding", name, got, err)
		}
	}
}

func TestReadLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for _, c := range []struct{ in, want, err string }{
		{in: "\xff\xfea\x00", want: "a"},
		{in: strings.Repeat("a", 1<<20), want: strings.Repeat("a", 1<<20)},
		{in: strings.Repeat("a", 1<<20+1), err: path + " is larger than 1 MiB"},
		{in: "\xff\xfea", err: path + ": the text begins as UTF-16 but is cut off or has an invalid character: save the file as UTF-8"},
		{in: "a\x00", err: path + ": line 1 has a NUL character, as in UTF-32 or in UTF-16 without a byte order mark: save the file as UTF-8"},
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
