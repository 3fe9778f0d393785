package datadir

import (
	"io/fs"
	"os"
	"path"
	"slices"
)

// ownNames matches the entries that a node or a recovery creates without Dir.Write. The directory may
// also hold files of the operator, such as a secret that only root may read.
var ownNames = []string{
	LockFile, RaftFile, ActivityFile, CrashFile, "journal", "snapshots", "running",
	"recovery.state", "generation-[0-9]*", "former-cluster", "former-cluster.[0-9]*", "reserve", "discarded",
	"guard.lock", "init.lock", "runs", "runs.new", "workdir", "artifacts", "run",
}

// commandDirs matches the directories in which commands run. What they create there stays theirs.
var commandDirs = []string{"workdir", "run/*"}

// owner is a user and a group.
type owner struct{ uid, gid int }

// KeepOwner makes a process that runs as root give the files that it creates to the user who owns the
// directory, who could not open them otherwise. If root owns the directory, the owner of the lock file
// counts. Where the system does not allow that, the files stay root's.
func (d *Dir) KeepOwner() {
	d.owner = ownerToKeep(d.Root+"/.", d.Path(LockFile))
	d.give(LockFile)
}

// giveAll gives the owner all files that miwnode has created.
func (d *Dir) giveAll() {
	if d.owner == nil {
		return
	}
	entries, _ := os.ReadDir(d.Root) // check reports a directory that cannot be accessed
	for _, e := range entries {
		if matchesAny(ownNames, e.Name()) {
			d.give(e.Name())
		}
	}
}

// give gives the owner an entry of the directory and its contents. It ignores failures, because root
// does not need the change, and follows no symbolic link.
func (d *Dir) give(name string) {
	if d.owner == nil {
		return
	}
	root, err := os.OpenRoot(d.Root)
	if err != nil {
		return
	}
	defer root.Close()
	d.owner.take(root, name)
}

func (o *owner) take(root *os.Root, name string) {
	info, err := root.Lstat(name)
	if err != nil {
		return
	}
	if createdByRoot(info) {
		_ = root.Lchown(name, o.uid, o.gid)
	}
	if info.IsDir() && !matchesAny(commandDirs, name) {
		entries, _ := fs.ReadDir(root.FS(), name)
		for _, e := range entries {
			o.take(root, path.Join(name, e.Name()))
		}
	}
}

func matchesAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := path.Match(pattern, name)
		return matches
	})
}
