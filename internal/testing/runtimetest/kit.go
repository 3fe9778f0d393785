package runtimetest

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/miwnode/miwnode/coord/worker"
)

// Behaviour is what a test worker does.
type Behaviour string

// The behaviours.
const (
	// Print writes the lines "hello" and "bye", the last without a newline if the runtime
	// allows that, and succeeds.
	Print Behaviour = "print"
	// Tell writes its inputs and succeeds: "arg ARG" for each argument after the first, then
	// "greeting $GREETING", "config CONFIG", "key KEY" and "token TOKEN".
	Tell Behaviour = "tell"
	// Fail writes "failing" and fails.
	Fail Behaviour = "fail"
	// Finish writes "ready". When asked to finish, it writes "finishing" and succeeds.
	Finish Behaviour = "finish"
	// Stay writes "ready" and ignores requests to finish. It runs until it is cancelled.
	Stay Behaviour = "stay"
)

// Kit describes a runtime to the suite.
type Kit struct {
	// Runtime creates the runtime, and frees it when the test ends.
	Runtime func(t *testing.T) worker.Runtime
	// Program returns a worker with behaviour b. It sets the source, the code and one
	// argument, which may select the behaviour. The suite sets the other fields.
	Program func(t *testing.T, b Behaviour) worker.Program
	// FailType is the error type of a run with behaviour Fail.
	FailType string
	// Refused holds programs that Load must refuse, by subtest name.
	Refused map[string]Refusal
}

// Refusal is a program that Load must refuse, with the expected error.
type Refusal struct {
	Program func(t *testing.T) worker.Program
	Type    string // error type
	Says    string // substring of the error message
}

// Code returns a worker.Code with the given content, in a file that is not executable.
func Code(t *testing.T, content []byte) worker.Code {
	t.Helper()
	path := filepath.Join(t.TempDir(), "code")
	if err := os.WriteFile(path, content, 0o400); err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(content)
	return &code{hex.EncodeToString(sum[:]), path, content}
}

// CodeFile returns a worker.Code with the content of a file.
func CodeFile(t *testing.T, path string) worker.Code {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return Code(t, b)
}

type code struct {
	sha256, path string
	content      []byte
}

func (c *code) SHA256() string { return c.sha256 }
func (c *code) Size() int64    { return int64(len(c.content)) }
func (c *code) Path() string   { return c.path }

func (c *code) Open() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(c.content)), nil }
