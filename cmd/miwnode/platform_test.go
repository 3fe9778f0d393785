package main

import (
	"os"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
)

func TestCheckPlatform(t *testing.T) {
	for _, c := range []struct {
		goos, line string
		code       int    // 0 if the command is allowed
		want       string // in the error
	}{
		{"linux", "exec --key k true", 0, ""},
		{"linux", "torture", 0, ""},
		{"linux", "bench", 0, ""},
		{"darwin", "exec --key k true", 1, "guard process"},
		{"darwin", "torture", 2, "needs Linux"},
		{"darwin", "torture --check report", 0, ""},
		{"darwin", "demo", 0, ""},
		{"darwin", "bench", 1, "--cells"},
		{"darwin", "bench --cells pairs,crash/guard", 1, "--cells"},
		{"darwin", "bench --cells idle", 1, "--cells"},
		{"darwin", "bench --cells worker-load/killed", 1, "--cells"},
		{"darwin", "bench --cells pairs/spread,handover", 0, ""},
		{"windows", "exec --key k true", 1, "guard process"},
		{"windows", "torture", 2, "needs Linux"},
		{"windows", "demo", 0, ""},
		{"windows", "bench --cells pairs", 1, "Unix signals"},
		{"windows", "status", 0, ""},
		{"windows", "worker create w --runtime exec --source w.sh", 0, ""},
	} {
		t.Run(c.goos+" "+c.line, func(t *testing.T) {
			cmd, args, err := newRoot(process{lookupEnv: os.LookupEnv}).Find(strings.Fields(c.line))
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.ParseFlags(args); err != nil {
				t.Fatal(err)
			}
			switch err := checkPlatform(cmd, c.goos); {
			case (err == nil) != (c.code == 0):
				t.Errorf("error %v, want exit code %d", err, c.code)
			case err != nil && (cli.ExitCodeOf(err) != c.code || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "run it on Linux")):
				t.Errorf("exit code %d, %q; want %d, %q and an alternative", cli.ExitCodeOf(err), err, c.code, c.want)
			}
		})
	}
}
