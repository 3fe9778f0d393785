package worker

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/shared/workercode"
	"github.com/miwnode/miwnode/internal/wire"
)

// uploadTimeout is the minimum timeout for uploading a file.
const uploadTimeout = 2 * time.Minute

// workerCreate is one invocation of "worker create".
type workerCreate struct {
	a         *cli.App
	req       wire.CreateWorkerRequest
	env, tags []string
	config    string
	wait      cli.WaitFlag
}

func workerCreateCommand(a *cli.App) *cobra.Command {
	k := &workerCreate{a: a}
	cmd := &cobra.Command{
		Use: "create NAME --source SOURCE [flags]", Short: "Create a worker and load its code",
		Long: `Create a worker and load its code. With --start, the worker also runs. The source is
a local file or - for standard input, which is copied into the cluster; an https URL,
together with --sha256; or sha256:DIGEST for code that the cluster already has. If
the name is in use, nothing changes and the exit code is 1; see worker reload.

A command (runtime exec) gets MIW_WORKER_ID, MIW_KEY, MIW_TOKEN, MIW_ADDR and
MIW_CONFIG in its environment, and its output goes to the log of its node. To stop
the command, the node sends SIGTERM. It kills the command and all its descendants
before another node can run the worker.

Exit code 0 means that the worker is done. Any other code is a failure, and the
worker is retried with increasing backoff, without a limit. With --restart always, it
runs again after every exit.

With --stall-timeout, a run that reports no progress for that long fails, and the
worker moves to another node. A command reports progress by touching the file in
MIW_HEARTBEAT_FILE, and a module by calling the import miwnode.heartbeat.`,
		Example: `  miwnode worker create mailer --source ./mailer.sh --start
  miwnode worker create mailer --source ./mailer.sh --arg=-v --env QUEUE=main --config @mailer.json
  miwnode worker create sums --source ./sums.wasm --restart always --start --wait=1m`,
		Args: cli.ExactArgs(1, "NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			k.req.Name = args[0]
			if err := k.buildRequest(cmd); err != nil {
				return err
			}
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			return k.run(cmd.Context(), c)
		},
	}
	f := cmd.Flags()
	sourceFlags(cmd, &k.req.Source, &k.req.SHA256)
	f.StringVar(&k.req.Runtime, "runtime", "", "runtime: exec, wasm, or func for a function of a program that embeds a node (default: wasm if the source ends in .wasm or standard input is a module, otherwise exec)")
	f.StringArrayVar(&k.req.Args, "arg", nil, "argument to pass to the worker (repeatable)")
	f.StringArrayVar(&k.env, "env", nil, "environment variable, as KEY=VALUE (repeatable)")
	f.StringVar(&k.config, "config", "", "worker configuration as JSON, or @FILE to read it from a file")
	f.StringArrayVar(&k.tags, "tag", nil, "tag for display and filtering, as KEY=VALUE (repeatable)")
	f.StringVar(&k.req.Restart, "restart", "", "restart policy: on_failure, always or never (default: on_failure)")
	f.DurationVar((*time.Duration)(&k.req.StallTimeout), "stall-timeout", 0, "fail a run that reports no progress for this long (default: no limit)")
	f.BoolVar(&k.req.Start, "start", false, "start the worker once it is loaded")
	f.StringVar(&k.req.By, "by", "", "author to record with the change (default: user@host)")
	a.OutputFlag(cmd, "output format: json prints the API response unchanged")
	k.wait.Declare(cmd, "wait until the worker is loaded or, with --start, its run has lasted 2s or is done; --wait=1m sets a timeout")
	cli.CompleteWords(cmd, "runtime", "exec", "wasm", "func")
	cli.CompleteWords(cmd, "restart", "on_failure", "always", "never")
	return cmd
}

func sourceFlags(cmd *cobra.Command, source, digest *string) {
	cmd.Flags().StringVar(source, "source", "", "source of the code: a file, - for standard input, an https URL, sha256:DIGEST, or a function name")
	cmd.Flags().StringVar(digest, "sha256", "", "expected SHA-256 digest of the code, in hex")
}

// buildRequest validates the flags and fills in the request.
func (k *workerCreate) buildRequest(cmd *cobra.Command) error {
	if k.req.Source == "" {
		return cli.UsageError(cmd, "--source is missing")
	}
	if err := stall.Check(time.Duration(k.req.StallTimeout)); err != nil {
		return cli.UsageError(cmd, "--stall-timeout is %v: %v", time.Duration(k.req.StallTimeout), err)
	}
	if err := checkUTF8(cmd, slices.Concat([]string{k.req.Name, k.req.Source, k.req.By}, k.req.Args, k.env, k.tags)...); err != nil {
		return err
	}
	if k.req.Runtime == "" {
		k.req.Runtime = worker.RuntimeExec
		if strings.HasSuffix(k.req.Source, ".wasm") || k.req.Source == "-" && stdinIsWasm(k.a) {
			k.req.Runtime = worker.RuntimeWasm
		}
	}
	var err error
	if k.req.Env, k.req.Config, err = parseWorkerSettings(k.a, cmd, k.env, k.config); err != nil {
		return err
	}
	if err := checkEnvNames(k.req.Env); err != nil {
		k.a.Note("%v", err)
	}
	if k.req.Tags, err = parsePairs(cmd, "tag", k.tags); err != nil {
		return err
	}
	k.req.By = cmp.Or(k.req.By, k.a.Author())
	return k.wait.Check(cmd)
}

// parseWorkerSettings parses the values of --env and --config.
func parseWorkerSettings(a *cli.App, cmd *cobra.Command, pairs []string, configFlag string) (env map[string]string, config []byte, err error) {
	if env, err = parsePairs(cmd, "env", pairs); err != nil {
		return nil, nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(env)) {
		if strings.HasPrefix(key, "MIW_") {
			return nil, nil, cli.UsageError(cmd, "--env %s is reserved: the node sets all MIW_ variables, such as MIW_CONFIG from --config", key)
		}
	}
	if config, err = readConfig(a, configFlag); err != nil {
		return nil, nil, cli.UsageError(cmd, "--config: %v", err)
	}
	return env, config, nil
}

// readConfig returns the JSON that --config gives, or nil if it is empty.
func readConfig(a *cli.App, value string) ([]byte, error) {
	// "$(cat FILE)" keeps a byte order mark.
	name, text := "the value", []byte(strings.TrimPrefix(value, "\uFEFF"))
	if file, ok := strings.CutPrefix(value, "@"); ok {
		var err error
		if name, _, err = userfile.ExpandHome(file, a.LookupEnv); err != nil {
			return nil, err
		}
		if text, err = userfile.Read(name); err != nil {
			return nil, err
		}
	}
	if len(text) == 0 {
		return nil, nil
	}
	if !utf8.Valid(text) {
		return nil, fmt.Errorf("%s is not valid UTF-8", name)
	}
	if err := workercode.CheckConfigDepth(text); err != nil {
		return nil, err
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, new(json.RawMessage))); ok {
		return nil, fmt.Errorf("%s is not valid JSON: line %d: %w", name, 1+bytes.Count(text[:syntax.Offset], []byte("\n")), syntax)
	}
	return text, nil
}

// checkUTF8 rejects arguments that are not valid UTF-8, because JSON encoding would change
// them.
func checkUTF8(cmd *cobra.Command, words ...string) error {
	for _, word := range words {
		if !utf8.ValidString(word) {
			return cli.UsageError(cmd, "%q is not valid UTF-8", word)
		}
	}
	return nil
}

// parsePairs parses the values of a repeatable KEY=VALUE flag.
func parsePairs(cmd *cobra.Command, flag string, values []string) (map[string]string, error) {
	m := map[string]string{}
	for _, value := range values {
		k, v, ok := strings.Cut(value, "=")
		if !ok || k == "" {
			return nil, cli.UsageError(cmd, "--%s is %q: it must be k=v", flag, value)
		}
		if _, twice := m[k]; twice {
			return nil, cli.UsageError(cmd, "--%s sets %q twice", flag, k)
		}
		m[k] = v
	}
	return m, nil
}

func (k *workerCreate) run(ctx context.Context, c *admin.Client) error {
	if err := k.checkRuntime(ctx, c); err != nil {
		return err
	}
	var err error
	if k.req.Source, err = resolveSource(ctx, k.a, c, k.req.Runtime, k.req.Source); err != nil {
		return err
	}
	var created wire.WorkerChanged
	raw, err := k.a.Call(ctx, c, admin.Request{Method: "POST", Path: "/v1/workers", Body: k.req}, &created)
	if err != nil {
		return err
	}
	if created.Lacks != "" {
		k.a.Note("%s was created, but %s", k.req.Name, lacksRemark(created.State, created.Lacks))
	}
	w := wire.Worker{WorkerID: created.WorkerID, Name: k.req.Name, State: created.State, StartRequested: created.StartRequested}
	if k.wait.Text != "" {
		reached := workerLoaded
		if k.req.Start {
			reached = workerRunning
		}
		if w, err = awaitWorker(ctx, k.a, c, wire.Worker{}, w, k.wait, reached, k.req.Start); err != nil {
			return err
		}
	}
	if k.a.Output == "json" {
		_, err = k.a.Stdout.Write(raw)
		return err
	}
	return k.a.PrintLine("%s: %s (%s)", w.Name, workerSummary(w), w.WorkerID)
}

// checkRuntime rejects a runtime that is neither built in nor provided by a node. A
// program that embeds a node may add its own runtimes.
func (k *workerCreate) checkRuntime(ctx context.Context, c *admin.Client) error {
	ours := []string{worker.RuntimeExec, worker.RuntimeWasm, worker.RuntimeFunc}
	if slices.Contains(ours, k.req.Runtime) {
		return nil
	}
	var g wire.Group
	_, err := k.a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/groups/" + fsm.WorkersGroup}, &g)
	if err != nil && !errors.Is(err, fsm.ErrNotFound) {
		return err
	}
	for _, m := range g.Members {
		if slices.Contains(m.Runtimes, k.req.Runtime) {
			return nil
		}
	}
	return cli.WithExitCode(cli.ExitUsage, fmt.Errorf("--runtime is %q: it must be one of %s, or a custom runtime that a node provides", k.req.Runtime, strings.Join(ours, ", ")))
}

// resolveSource converts a local file to a source that the node can load: its absolute
// path if the node is reached through its socket, or else its digest after an upload. It
// uploads standard input for "-", and returns other sources unchanged.
func resolveSource(ctx context.Context, a *cli.App, c *admin.Client, runtime, source string) (string, error) {
	if runtime == worker.RuntimeFunc || strings.HasPrefix(source, artifact.Scheme) || artifact.IsURL(source) {
		return source, nil
	}
	if source == "-" {
		code, err := io.ReadAll(io.LimitReader(a.Stdin, artifact.MaxUpload+1)) // the node would time out a slow pipe
		switch {
		case err != nil:
			return "", fmt.Errorf("--source: %w", err)
		case len(code) == 0:
			return "", cli.WithExitCode(cli.ExitUsage, errors.New("--source: standard input is empty; pipe the code into this command"))
		case len(code) > artifact.MaxUpload:
			return "", cli.WithExitCode(cli.ExitUsage, fmt.Errorf("--source: standard input is limited to %d bytes; use a file on a node's host, or an https URL", artifact.MaxUpload))
		}
		return upload(ctx, a, c, bytes.NewReader(code))
	}
	f, err := os.OpenFile(source, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO would wait for a writer
	if err != nil {
		return "", fmt.Errorf("--source: %w", err)
	}
	defer f.Close()
	st, err := f.Stat()
	switch {
	case err != nil:
		return "", fmt.Errorf("--source: %w", err)
	case !st.Mode().IsRegular():
		return "", cli.WithExitCode(cli.ExitUsage, fmt.Errorf("--source: %s is not a regular file", source))
	}
	if !cli.IsURL(c.Addr()) {
		path, err := userpath.Abs(source)
		if err != nil {
			return "", fmt.Errorf("--source: %w", err)
		}
		if a.Timeout == cli.DefaultTimeout { // the node copies the file to the voters before it responds
			a.Timeout += workercode.CopyTime(st.Size())
		}
		return path, nil
	}
	if st.Size() > artifact.MaxUpload {
		return "", cli.WithExitCode(cli.ExitUsage, fmt.Errorf("--source: %s has %d bytes, but uploads are limited to %d; run this command on a node's host through its socket, or use an https URL", source, st.Size(), artifact.MaxUpload))
	}
	return upload(ctx, a, c, f)
}

// stdinIsWasm reports whether standard input is a WebAssembly module, without consuming it.
func stdinIsWasm(a *cli.App) bool {
	in := bufio.NewReader(a.Stdin)
	a.Stdin = in
	magic, _ := in.Peek(4)
	return string(magic) == "\x00asm"
}

// upload stores code in the cluster and returns it as a source.
func upload(ctx context.Context, a *cli.App, c *admin.Client, code io.Reader) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, max(a.Timeout, uploadTimeout))
	defer cancel()
	var up wire.Artifact
	if _, err := c.Do(ctx, admin.Request{Method: "PUT", Path: "/v1/artifacts", Body: code}, &up); err != nil {
		return "", err
	}
	return artifact.Scheme + up.SHA256, nil
}
