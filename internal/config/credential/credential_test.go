package credential

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const (
	first  = "0123456789abcdef0123456789abcdef"
	second = "fedcba9876543210fedcba9876543210"
)

// Nodes of different releases must derive the same keys. The expected values come from `openssl kdf HKDF`.
func TestParseSecrets_Derivation(t *testing.T) {
	k, err := ParseSecrets(first)
	if err != nil {
		t.Fatal(err)
	}
	if got := hex.EncodeToString(k.Gossip[0]); got != "5cbf10b7d40bb4b018a5a71a6b6d9edc8089c63b03f62df5b77012249052b6c4" {
		t.Errorf("gossip key %s", got)
	}
	if got := hex.EncodeToString(k.authorities[0].Seed()); got != "ecb05f9a1e763b259c4078cd04a2036543f0080a3044d251cd7e6c62e7a103c3" {
		t.Errorf("CA seed %s", got)
	}
}

func TestParseSecrets(t *testing.T) {
	var many string
	for i := range maxKeys + 1 {
		many += fmt.Sprintln(first + fmt.Sprint(i))
	}
	for _, tt := range []struct{ text, want, err string }{
		{text: "\uFEFF " + first + " \r\n\r\n# " + second + "\r\n" + first, want: first + "\n"},
		{text: second + "\n" + first, want: second + "\n" + first + "\n"},
		{text: " \n#\n", err: "no secret found"},
		{text: first + "\n" + second[1:], err: "line 2 has 31 characters and needs at least 32"},
		{text: first + " " + second, err: "line 1 is not a secret"},
		{text: "\xff\xfe" + first, err: "line 1 is not a secret"},
		{text: first + "==", want: first + "==\n"},
		{text: first + "=" + second + "=", err: "a line of its own"},
		{text: `"` + first + `"`, err: "without quotes"},
		{text: many, err: "more than 16"},
	} {
		k, err := ParseSecrets(tt.text)
		switch {
		case err == nil && (tt.err != "" || k.Text != tt.want):
			t.Errorf("%q: got %q, want %q%s", tt.text, k.Text, tt.want, tt.err)
		case err != nil && (tt.err == "" || !strings.Contains(err.Error(), tt.err) || strings.Contains(err.Error(), second[1:9])):
			t.Errorf("%q: got error %v, want %q", tt.text, err, tt.err)
		}
	}
}

// Kubernetes updates a mounted Secret by swapping the symlink ..data.
func TestReloader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		path := filepath.Join(dir, "secret")
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		swap := func(text string) {
			version, err := os.MkdirTemp(dir, "..")
			must(err)
			must(os.WriteFile(filepath.Join(version, "secret"), []byte(text), 0o600))
			must(os.Chtimes(filepath.Join(version, "secret"), time.Unix(1, 0), time.Unix(1, 0)))
			must(os.Symlink(version, filepath.Join(dir, "..tmp")))
			must(os.Rename(filepath.Join(dir, "..tmp"), filepath.Join(dir, "..data")))
		}
		swap(first)
		must(os.Symlink("..data/secret", path))
		r, err := Load(func(files [][]byte) (*Keys, error) { return ParseSecrets(string(files[0])) }, path)
		must(err)
		var log bytes.Buffer
		poll := r.Poller(slog.New(slog.NewTextHandler(&log, nil)), "secret", func(*Keys) []any { return nil })
		expect := func(secret, line string) {
			t.Helper()
			log.Reset()
			for range 3 {
				time.Sleep(ReloadInterval)
				poll()
			}
			if r.Last().Text != secret+"\n" || strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), line) {
				t.Errorf("got %q and the log\n%swant %q and one line with %q", r.Last().Text, &log, secret, line)
			}
		}
		swap(second) // same size, same modification time
		expect(second, "secret reloaded")
		swap("")
		expect(second, "no secret found")
		swap(second)
		expect(second, "secret reloaded")
		must(os.Remove(filepath.Join(dir, "..data")))
		expect(second, "no such file")
		swap(first)
		expect(first, "secret reloaded")
	})
}

// Reload does not wait for the interval, and reports a change once, whoever saw it first.
func TestReloader_Reload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "secret")
		write := func(text string) {
			t.Helper()
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write(first)
		r, err := Load(func(files [][]byte) (*Keys, error) { return ParseSecrets(string(files[0])) }, path)
		if err != nil {
			t.Fatal(err)
		}
		expect := func(secret string, changes int, fails bool) {
			t.Helper()
			if changed, err := r.Reload(); len(changed) != changes || (err != nil) != fails || r.Last().Text != secret+"\n" {
				t.Errorf("got %v, %v and %q; want %d changes and %q", changed, err, r.Last().Text, changes, secret)
			}
		}
		replaced := r.Changed()
		write("\xff\xfe" + strings.Join(strings.Split(second, ""), "\x00") + "\x00") // UTF-16
		expect(second, 1, false)
		<-replaced
		expect(second, 0, false)
		write("")
		expect(second, 0, true)
		write(first)
		time.Sleep(ReloadInterval)
		r.Current()
		expect(first, 1, false)
	})
}
