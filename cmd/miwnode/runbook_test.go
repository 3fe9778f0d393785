package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// runbook runs the commands of docs/recovery.md on a cluster.
type runbook struct {
	*commandLine
	nodes    []*nodeProcess
	sections map[string]string // commands by heading, until they have been run
}

func readRunbook(t *testing.T) map[string]string {
	b, err := os.ReadFile("../../docs/recovery.md")
	if err != nil {
		t.Fatal(err)
	}
	sections := map[string]string{}
	for _, section := range strings.Split(string(b), "\n## ") {
		title, _, _ := strings.Cut(section, "\n")
		// An sh block has only commands. A console block has prompts, and output.
		for _, m := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$|^\\$ (.*?\n)").FindAllStringSubmatch(section, -1) {
			sections[title] += m[1] + m[2]
		}
	}
	delete(sections, "Under systemd") // make systemd runs it
	delete(sections, "Under Compose") // TestComposeRecovery in deploy/ runs it
	return sections
}

// follow runs a section and returns the output of its commands.
func (r *runbook) follow(title string) result {
	r.t.Helper()
	all := result{t: r.t, line: title}
	var starting []*nodeProcess
	for line := range strings.Lines(r.sections[title]) {
		words := strings.Fields(line)
		if strings.HasPrefix(line, "miwnode restore ") {
			words = append(words, "--assume-dead") // as the text offers; it saves a minute
		}
		switch {
		case words[0] == "mv":
			if err := os.Rename(r.path(words[1]), r.path(words[2])); err != nil {
				r.t.Fatal(err)
			}
		case words[0] != "miwnode":
			r.t.Fatalf("cannot run %q", line)
		case words[1] == "start":
			n := r.nodes[slices.IndexFunc(r.nodes, func(n *nodeProcess) bool { return line == "miwnode start --data-dir "+id(n)+" $FLAGS\n" })]
			n.again()
			starting = append(starting, n)
		case slices.Contains(words, "-"):
			all.out += r.redirected(words[1:])
		default:
			for _, n := range starting {
				n.ready()
			}
			all.out += r.run(words[1:]...).ends(0).out
		}
	}
	delete(r.sections, title)
	return all
}

// redirected runs a command with "< FILE" or "> FILE", through pipes and without a directory for
// temporary files. It returns the output that was not redirected.
func (r *runbook) redirected(args []string) string {
	r.t.Helper()
	i := slices.IndexFunc(args, func(arg string) bool { return arg == "<" || arg == ">" })
	cmd := r.with("TMPDIR="+r.path("missing")).command(r.t.Context(), slices.Concat(args[:i], args[i+2:])...)
	if args[i] == "<" {
		in, err := os.ReadFile(r.path(args[i+1]))
		if err != nil {
			r.t.Fatal(err)
		}
		cmd.Stdin = bytes.NewReader(in)
	}
	cmd.Stderr = r.t.Output()
	out, err := cmd.Output()
	if err != nil {
		r.t.Fatalf("%v: %v", args, err)
	}
	if args[i] == ">" {
		r.write(args[i+1], string(out))
		return ""
	}
	return string(out)
}

// stop stops all nodes and removes the directories of those in lost.
func (r *runbook) stop(signal syscall.Signal, lost ...string) {
	for _, n := range r.nodes {
		n.signal(signal)
	}
	for _, n := range r.nodes {
		<-n.done
		if slices.Contains(lost, id(n)) {
			eventually(r.t, "the directory is removed", func() bool { return os.RemoveAll(n.dir) == nil }) // its guard may still write
		}
	}
}

func (r *runbook) waitVoters() {
	eventually(r.t, "three voters", func() bool {
		var s wire.Status
		r.nodes[0].get("/v1/status", &s)
		return s.Quorum.Voters == 3 && s.Quorum.Alive == 3
	})
}

// tokenAbove waits until key is held and checks that its token is above last.
func (r *runbook) tokenAbove(key string, last uint64) (token uint64) {
	r.t.Helper()
	eventually(r.t, key+" is held", func() bool { _, token = r.nodes[0].holder(key); return token != 0 })
	if token <= last {
		r.t.Fatalf("token %d of %s after %d", token, key, last)
	}
	return token
}

func TestProcess_Runbook(t *testing.T) {
	t.Parallel()
	examples, err := filepath.Abs("../../examples")
	if err != nil {
		t.Fatal(err)
	}
	r := &runbook{commandLine: newCLI(t), sections: readRunbook(t)}
	r.nodes = r.startCluster(3, "--group", examples+"/shards.yaml")
	n1, n3 := r.nodes[0], r.nodes[2]
	script := r.write("job.sh", "#!/bin/sh\necho the worker runs\nexec sleep 1000\n")
	n1.commandLine.run("worker", "create", "job", "--source", script, "--start", "--wait").ends(0)
	n1.commandLine.run("pause", "shards/s02").ends(0)
	if err := os.Remove(script); err != nil {
		t.Fatal(err)
	}
	token := r.tokenAbove("shards/s01", 0)

	n1.signal(syscall.SIGKILL)
	<-n1.done
	r.follow("One disk lost").shows("n1", "n2", "n3")
	r.waitVoters()

	r.run("recover", "--data-dir", "n3", "--yes").ends(1).complains("in use by process")
	r.stop(syscall.SIGKILL, "n1", "n2")
	r.follow("Majority lost").shows("last index", "Nothing was changed", "The old files are in n3/generation-1", "grants no lease", "job")
	r.waitVoters()
	n3.commandLine.run("exec", "--key", "k", "--wait", "0", "--", "true").ends(cli.ExitWaitTimeout)

	r.follow("Backup").shows("wrote miw.backup", "1 worker")
	if info, err := os.Stat(r.path("miw.backup")); err != nil || info.Mode() != 0o600 {
		t.Errorf("the backup: %v, %v", info, err)
	}
	r.run("backup", "miw.backup", "--data-dir", "n1").ends(0)
	r.run("backup", r.write("notes.txt", "keep me"), "--data-dir", "n1").ends(1).complains("is not replaced", "not a miwnode backup")
	r.follow("Standard input and output").shows("last index", "restored revision", "1 worker")
	r.stop(syscall.SIGTERM, "n1", "n2", "n3")
	r.run("backup", "miw.backup", "--data-dir", "n1").ends(cli.ExitUnreachable) // and leaves the file
	r.run("recover", "--data-dir", "miw.backup").ends(1).complains("not a survivor")
	r.follow("Restore").shows("restored revision", "job")
	r.waitVoters()
	token = r.tokenAbove("shards/s01", token)
	eventually(t, "the worker runs", func() bool {
		return slices.ContainsFunc(r.nodes, func(n *nodeProcess) bool { return strings.Contains(n.text(), "the worker runs") })
	})
	n1.commandLine.run("why", "shards/s02").ends(0).shows("paused")

	r.stop(syscall.SIGTERM, "n2", "n3")
	for _, n := range r.nodes {
		n.args = append(n.args, "--ephemeral", "--bootstrap-grant-delay=0s")
	}
	r.follow("Ephemeral cluster without a majority").shows("quorum")
	r.tokenAbove("shards/s01", token)

	for title := range r.sections {
		t.Errorf("the commands of %q were not run", title)
	}
}
