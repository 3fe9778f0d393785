package worker

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
)

func TestWorkerCreate_Config(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	a := &cli.App{LookupEnv: func(string) (string, bool) { return dir, true }}
	for _, tc := range []struct{ flag, want, err string }{
		{flag: "\uFEFF[1]", want: "[1]"},
		{flag: "@" + write("mark.json", "\uFEFF[1]\r\n"), want: "[1]\n"},
		{flag: "@" + write("utf16.json", "\xff\xfe[\x001\x00]\x00"), want: "[1]"},
		{flag: "@~/utf16.json", want: "[1]"},
		{flag: "@" + write("latin1.json", "\"caf\xe9\""), err: "latin1.json is not valid UTF-8"},
		{flag: "@" + write("comma.json", "[\n1,\n]"), err: "comma.json is not valid JSON: line 3"},
		{flag: "{", err: "the value is not valid JSON"},
	} {
		got, err := readConfig(a, tc.flag)
		if string(got) != tc.want || (err == nil) != (tc.err == "") || err != nil && !strings.Contains(err.Error(), tc.err) {
			t.Errorf("%q: got %q, %v; want %q, %s", tc.flag, got, err, tc.want, tc.err)
		}
	}
}
