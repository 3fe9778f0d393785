package main

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/miwnode/miwnode/internal/config/duration"
)

// durationFlag is a pflag duration that also accepts days.
type durationFlag struct{ pflag.Value }

func (f durationFlag) Set(text string) error {
	d, err := duration.Parse(text)
	if err != nil {
		return err
	}
	return f.Value.Set(d.String())
}

// acceptDays makes every duration flag of cmd and its subcommands a durationFlag.
func acceptDays(cmd *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		if f.Value.Type() != "duration" {
			return
		}
		f.Value = durationFlag{f.Value}
		if f.DefValue == "0s" {
			f.DefValue = "0" // help omits this default only for pflag's own type
		}
	}
	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)
	for _, sub := range cmd.Commands() {
		acceptDays(sub)
	}
}
