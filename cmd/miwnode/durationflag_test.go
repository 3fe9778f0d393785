package main

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/miwnode/miwnode/internal/cli"
)

func TestEveryDurationFlagAcceptsDays(t *testing.T) {
	checked := 0
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		if cmd.CommandPath() == "miwnode start" { // tested with its other settings
			return
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}
			checked++
			if err := f.Value.Set("1d12h"); err != nil || f.Value.String() != "36h0m0s" {
				t.Errorf("%s --%s 1d12h: %v, %v", cmd.CommandPath(), f.Name, f.Value, err)
			}
		})
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(newRoot(process{}))
	if checked < 10 {
		t.Errorf("found only %d duration flags", checked)
	}
	wait := cli.WaitFlag{Text: "1d"}
	ctx, cancel := wait.Limit(t.Context())
	defer cancel()
	if _, limited := ctx.Deadline(); !limited || wait.Check(new(cobra.Command)) != nil {
		t.Error("--wait=1d sets no deadline")
	}
}

func TestDurationWithoutUnit(t *testing.T) {
	t.Parallel()
	c := newCLI(t)
	c.run("exec", "--key=k", "--wait=30", "true").ends(2).complains(`--wait is "30": it must be a duration with a unit`)
	c.run("worker", "stop", "w", "--wait=30").ends(2).complains(`--wait is "30": it must be a duration with a unit`)
	c.with("MIW_TIMEOUT=30").run("status").ends(2).complains(`MIW_TIMEOUT is "30": it must be a duration with a unit`)
}
