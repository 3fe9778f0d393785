// These tests are a module of their own to keep the Kubernetes API and the OpenAPI validator out
// of miwnode's dependencies.
package deploy

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// buildDir holds a static miwnode and the other files of its image.
var buildDir string

func TestMain(m *testing.M) {
	var err error
	if buildDir, err = os.MkdirTemp("", "miwnode-deploy"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(buildDir)
	if err := buildStatic("..", "-o", miwnode(), "./cmd/miwnode"); err != nil {
		panic(err)
	}
	for _, file := range []string{"Dockerfile", ".dockerignore"} {
		if _, err := try(nil, "cp", file, buildDir); err != nil {
			panic(err)
		}
	}
	m.Run()
}

var soak = os.Getenv("MIW_SOAK") == "1"

// buildStatic builds a static binary as the documentation does.
func buildStatic(dir string, args ...string) error {
	_, err := try([]string{"CGO_ENABLED=0"}, append([]string{"go", "build", "-C", dir}, args...)...)
	return err
}

func miwnode() string { return filepath.Join(buildDir, "miwnode") }

// try runs a command with env in place of the caller's MIW_ variables and returns its standard output.
func try(env []string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute) // a rollout takes over a minute for each pod
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "MIW_") }), env...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func run(t *testing.T, env []string, args ...string) string {
	t.Helper()
	out, err := try(env, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// replace is strings.ReplaceAll for a text that must contain old.
func replace(t *testing.T, text, old, replacement string) string {
	t.Helper()
	if !strings.Contains(text, old) {
		t.Fatalf("%q is not in:\n%s", old, text)
	}
	return strings.ReplaceAll(text, old, replacement)
}

// values returns the words that follow prefix on the lines of text that begin with it.
func values(text, prefix string) (words []string) {
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, prefix); ok {
			words = append(words, strings.Fields(rest)...)
		}
	}
	return words
}

// checkConfig runs miwnode with args and --check-config, with a new secret in
// place of /etc/miwnode/secret. miwnode ignores unknown variables; this does not.
func checkConfig(t *testing.T, env, args []string) {
	t.Helper()
	secret := write(t, filepath.Join(t.TempDir(), "secret"), run(t, nil, miwnode(), "keygen"))
	help := run(t, nil, miwnode(), "start", "--help")
	env, args = slices.Clone(env), slices.Concat([]string{miwnode()}, args, []string{"--check-config"})
	for _, words := range [][]string{env, args} {
		for i := range words {
			words[i] = strings.ReplaceAll(words[i], "/etc/miwnode/secret", secret)
		}
	}
	for _, v := range env {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "MIW_") && !strings.Contains(help, "[$"+name+"]") {
			t.Errorf("miwnode start has no variable %s", name)
		}
	}
	if out := run(t, env, args...); out != "the configuration is valid" {
		t.Errorf("--check-config: %s", out)
	}
}

func await(t *testing.T, what string, check func() error) {
	t.Helper()
	poll(t, what, 100*time.Millisecond, 90*time.Second, check)
}

func poll(t *testing.T, what string, interval, timeout time.Duration, check func() error) {
	t.Helper()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for deadline := time.Now().Add(timeout); ; <-tick.C {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
	}
}
