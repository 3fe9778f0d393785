package main

import (
	"bytes"
	"crypto/sha256"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"testing"
)

// runWithStreams runs a command in this process.
func runWithStreams(t *testing.T, stdin io.Reader, stdout io.Writer, args ...string) result {
	var stderr bytes.Buffer
	code := run(t.Context(), args, process{stdin: stdin, stdout: stdout, stderr: &stderr, lookupEnv: func(string) (string, bool) { return "", false }})
	return result{t: t, line: strings.Join(args, " "), code: code, errOut: stderr.String()}
}

func TestBackup_VerifiesStandardOutput(t *testing.T) {
	sum := sha256.Sum256([]byte("MIWBACKUP state"))
	whole := "MIWBACKUP state" + string(sum[:])
	for body, complaint := range map[string]string{whole: "", whole[:40]: "incomplete after 40 bytes", "MIW": "incomplete", "X" + whole[1:]: "not a miwnode backup"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/octet-stream")
			_, _ = io.WriteString(w, body)
		}))
		defer server.Close()
		var out bytes.Buffer
		r := runWithStreams(t, nil, &out, "backup", "-", "--addr", server.URL)
		if complaint != "" {
			r.ends(1).complains(complaint)
		} else if r.ends(0); out.String() != whole || r.errOut != "" {
			t.Errorf("wrote %q and %q", &out, r.errOut)
		}
	}
}

func TestBackup_RefusesUnsuitableStreams(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /dev/ptmx to be a terminal")
	}
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()
	for _, command := range []string{"backup", "restore", "inspect"} {
		runWithStreams(t, terminal, terminal, command, "-", "--data-dir", t.TempDir()).ends(2).complains("is a terminal", "without -t")
	}
	for _, command := range []string{"restore", "inspect"} {
		runWithStreams(t, strings.NewReader(""), io.Discard, command, "-", "--data-dir", t.TempDir()).ends(1).complains("is empty", "with -i")
	}
}
