package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestStart_StartDirectoryIsDeleted(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	app := c.with("HOME=/nonexistent")
	app.dir = c.path("app")
	deploy := func(name string) {
		t.Helper()
		if err := errors.Join(os.RemoveAll(app.dir), os.Mkdir(app.dir, 0o700)); err != nil {
			t.Fatal(err)
		}
		app.write("crontab", "# name: "+name+"\n@yearly echo \"$MIW_KEY in $(pwd -P).\"\n")
	}
	deploy("old")
	args := []string{"start", "--data-dir", c.path("n1"), "--api=off", "--bind=127.0.0.1:0", "--crontab=crontab"}
	n := &nodeProcess{running: app.start(args...), commandLine: c.with("MIW_DATA_DIR=" + c.path("n1")), dir: c.path("n1")}
	n.ready()
	base, err := filepath.EvalSymlinks(c.dir)
	if err != nil {
		t.Fatal(err)
	}
	runsIn := func(name, dir string) {
		t.Helper()
		n.schedule(name, "has an owner", isIdle)
		n.commandLine.run("trigger", name).ends(0)
		n.says("schedules/" + name + " in " + filepath.Join(base, dir) + ".")
	}

	t.Log("a deploy replaces the directory")
	deploy("new")
	runsIn("old", "app")
	n.reload("added [new]", "errors=0")
	const warning = "the working directory was deleted"
	if strings.Contains(n.text(), warning) {
		t.Error("the node warns although the directory is back")
	}

	t.Log("a deploy prunes it")
	if err := os.RemoveAll(app.dir); err != nil {
		t.Fatal(err)
	}
	runsIn("new", "n1/workdir")
	n.says(warning)
}
