package server

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/cli"
)

// stringFlag is a string flag that records every value if it is repeated.
type stringFlag struct {
	value string
	given []string
	kind  settings.Kind
}

func (f *stringFlag) String() string { return f.value }

func (f *stringFlag) Type() string {
	if f.kind == settings.KindDuration {
		return "duration"
	}
	return "string"
}

func (f *stringFlag) Set(value string) error {
	f.value, f.given = value, append(f.given, value)
	return nil
}

// addSettingFlags declares the flags of start.
func addSettingFlags(cmd *cobra.Command) {
	for _, s := range settings.All {
		use := fmt.Sprintf("%s [$%s]", s.Usage, s.Env())
		switch s.Kind {
		case settings.KindBool:
			cmd.Flags().Bool(s.Name, s.Default == "true", use)
		case settings.KindList, settings.KindLines:
			cmd.Flags().StringArray(s.Name, nil, use)
		case settings.KindString, settings.KindDuration:
			cmd.Flags().Var(&stringFlag{value: s.Default, kind: s.Kind}, s.Name, use)
		}
	}
	for name, words := range map[string][]string{
		"log-level": {"debug", "info", "warn", "error"}, "log-format": {"text", "json"}, "voters": {"1", "3", "5", "7"},
	} {
		cli.CompleteWords(cmd, name, words...)
	}
}

// givenFlags returns the values that the command line gives each setting. The last one wins.
func givenFlags(cmd *cobra.Command) map[string][]settings.Value {
	given := map[string][]settings.Value{}
	for _, s := range settings.All {
		add := func(values ...string) {
			given[s.Name] = append(given[s.Name], settings.Value{Values: values, Origin: "--" + s.Name})
		}
		switch flag := cmd.Flags().Lookup(s.Name); {
		case !flag.Changed:
		case s.Kind == settings.KindString, s.Kind == settings.KindDuration:
			for _, value := range flag.Value.(*stringFlag).given {
				add(value)
			}
		case s.Kind == settings.KindBool:
			add(flag.Value.String())
		default:
			values, _ := cmd.Flags().GetStringArray(s.Name)
			add(values...)
		}
	}
	return given
}
