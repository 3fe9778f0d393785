package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Changes that a reboot causes are not reported, but a different lock file is.
func TestLocationChange(t *testing.T) {
	was := IdentityRecord{KernelBoot: "k1", LockFileID: LockFileID{Device: 2049, Inode: 12, Born: time.Unix(1_700_000_000, 123_456_789).UTC()}}
	for _, c := range []struct {
		name string
		edit func(before, now *IdentityRecord)
		want string
	}{
		{"the same", func(_, _ *IdentityRecord) {}, ""},
		{"reboot", func(_, now *IdentityRecord) { now.KernelBoot = "k2" }, ""},
		{"reboot, the disk has another number", func(_, now *IdentityRecord) { now.KernelBoot, now.Device = "k2", 2065 }, ""},
		{"the volume came to another machine", func(_, now *IdentityRecord) { now.KernelBoot, now.Device = "k2", 66 }, ""},
		{"no boot ID, another number", func(before, now *IdentityRecord) { before.KernelBoot, now.KernelBoot, now.Device = "", "", 2065 }, ""},
		{
			"snapshot mounted beside the original", func(_, now *IdentityRecord) { now.Device = 2065 },
			"its lock file was inode 12 on device 2049, created 2023-11-14T22:13:20.123456789Z, and is now inode 12 on device 2065, created 2023-11-14T22:13:20.123456789Z",
		},
		{"copied beside the original", func(_, now *IdentityRecord) { now.Inode = 13 }, "was inode 12 on device 2049, created 2023-11-14T22:13:20.123456789Z, and is now inode 13 on"},
		{"copied to another machine", func(_, now *IdentityRecord) { now.KernelBoot, now.Device, now.Inode = "k2", 66, 13 }, "and is now inode 13 on device 66"},
		{
			"copied to a new disk that gave the same inode", func(_, now *IdentityRecord) {
				now.KernelBoot, now.Device, now.Born = "k2", 66, was.Born.Add(time.Second)
			},
			"and is now inode 12 on device 66, created 2023-11-14T22:13:21.123456789Z",
		},
		{"restored in place, the inode was free", func(_, now *IdentityRecord) { now.Born = was.Born.Add(time.Second) }, "and is now inode 12 on device 2049, created 2023-11-14T22:13:21"},
		{"no birth", func(before, _ *IdentityRecord) { before.Born = time.Time{} }, ""},
		{"no birth, another inode", func(before, now *IdentityRecord) { before.Born, now.Inode = time.Time{}, 13 }, "its lock file was inode 12 on device 2049, and is now inode 13 on"},
		{"nothing known of the former start", func(before, _ *IdentityRecord) { before.LockFileID = LockFileID{} }, ""},
		{"nothing known of this one", func(_, now *IdentityRecord) { now.LockFileID = LockFileID{} }, ""},
	} {
		before, now := was, was
		c.edit(&before, &now)
		got := locationChange(before, now)
		if got == "" != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

// A copied directory is rejected and left unchanged unless moved is set. It then becomes the
// original, but SameHost is false for that start.
func TestOpenIdentity_RejectsCopyUnlessMoved(t *testing.T) {
	start := func(dir string, moved bool) (*Identity, error) {
		t.Helper()
		f, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Release()
		return OpenIdentity(f, "", "k1", moved)
	}
	original, copied := t.TempDir(), t.TempDir()
	first, err := start(original, false)
	if err != nil {
		t.Fatal(err)
	}
	record, err := os.ReadFile(filepath.Join(original, IdentityFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(copied, IdentityFile), record, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = start(copied, false)
	if !errors.Is(err, ErrCopied) {
		t.Fatalf("on a copy: %v", err)
	}
	for _, text := range []string{
		"data directory " + copied + ": was copied, moved, restored or remounted since node " + first.ID + " last started: its lock file was inode ",
		"one voter can vote twice", "start it once with --moved (node.Config.Moved)", "an empty directory joins as a new node",
	} {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("error %q does not contain %q", err, text)
		}
	}
	if after, _ := os.ReadFile(filepath.Join(copied, IdentityFile)); string(after) != string(record) {
		t.Errorf("the refused start changed %s to %q", IdentityFile, after)
	}
	moved, err := start(copied, true)
	if err != nil || moved.ID != first.ID || moved.Boot() != 2 || moved.Moved == "" {
		t.Fatalf("moved: %v, boot %d, ID %s, %q", err, moved.Boot(), moved.ID, moved.Moved)
	}
	if ok, why := moved.SameHost(); ok || why != "the data directory was moved or restored" {
		t.Errorf("SameHost after a move: %t %s", ok, why)
	}
	again, err := start(copied, false)
	if err != nil || again.Moved != "" {
		t.Fatalf("after the start with moved: %v, %q", err, again.Moved)
	}
	if ok, why := again.SameHost(); !ok {
		t.Errorf("SameHost is false after a restart in the new location: %s", why)
	}
}
