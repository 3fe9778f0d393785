package cli

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
)

// NoArgs rejects any positional argument with a usage error.
func NoArgs(cmd *cobra.Command, args []string) error { return ExactArgs(0, "")(cmd, args) }

// ExactArgs requires n non-empty positional arguments, which the errors call what.
func ExactArgs(n int, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > n && !cmd.HasParent():
			return UnknownCommand(cmd, args[0])
		case len(args) > n:
			return UsageError(cmd, "unexpected argument %q", args[n])
		case len(args) < n:
			return UsageError(cmd, "%s is missing", what)
		case slices.Contains(args, ""):
			return UsageError(cmd, "%s is empty", what)
		}
		return nil
	}
}

// UnknownCommand returns the usage error for an unknown subcommand, with suggestions.
func UnknownCommand(cmd *cobra.Command, name string) error {
	if near := cmd.SuggestionsFor(name); len(near) > 0 {
		return UsageError(cmd, "unknown command %q, did you mean %s?", name, strings.Join(near, " or "))
	}
	return UsageError(cmd, "unknown command %q", name)
}

// CompleteWords registers a fixed list of completions for a flag.
func CompleteWords(cmd *cobra.Command, flag string, words ...string) {
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

// CheckKey validates a lease key given by the user.
func CheckKey(key string) error {
	switch {
	case key == "":
		return errors.New("the key is empty")
	case strings.TrimSpace(key) == "":
		return errors.New("the key is blank")
	case len(key) > 512:
		return fmt.Errorf("the key has %d bytes, the limit is 512", len(key))
	case !utf8.ValidString(key):
		return errors.New("the key is not valid UTF-8")
	case strings.ContainsFunc(key, unicode.IsControl):
		return errors.New("the key contains a control character")
	case strings.HasPrefix(key, "miw/"):
		return errors.New("keys under miw/ are reserved")
	}
	return nil
}

// CheckCommand returns an error if argv[0] cannot be run on this host.
func CheckCommand(argv []string) error {
	if len(argv) == 0 {
		return nil // the caller reports a missing command
	}
	_, err := exec.LookPath(argv[0])
	if err == nil || errors.Is(err, exec.ErrDot) {
		return nil
	}
	if inner := (*exec.Error)(nil); errors.As(err, &inner) {
		err = inner.Err
	}
	return fmt.Errorf("%s cannot be run: %w", argv[0], err)
}

// SubcommandOnly refuses the arguments of a command that only has subcommands.
func SubcommandOnly(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return UnknownCommand(cmd, args[0])
	}
	return nil
}

// NoArgsWithAdvice refuses any argument, with advice on what to do instead.
func NoArgsWithAdvice(advice string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return UsageError(cmd, "unexpected argument %q: %s", args[0], advice)
		}
		return nil
	}
}

// AtMostOne accepts no argument, or one that is not empty.
func AtMostOne(cmd *cobra.Command, args []string) error {
	if len(args) > 1 {
		return UsageError(cmd, "unexpected argument %q", args[1])
	}
	if slices.Contains(args, "") {
		return UsageError(cmd, "the argument is empty")
	}
	return nil
}

// CheckByAndReason rejects an author or a reason that cannot be shown in a table.
func CheckByAndReason(cmd *cobra.Command, by, reason string) error {
	for _, f := range []struct{ name, text string }{{"by", by}, {"reason", reason}} {
		switch {
		case !utf8.ValidString(f.text):
			return UsageError(cmd, "--%s is %q: it is not valid UTF-8", f.name, f.text)
		case strings.ContainsFunc(f.text, unicode.IsControl):
			return UsageError(cmd, "--%s is %q: it contains a control character", f.name, f.text)
		}
	}
	return nil
}

// CompleteFlag registers by as the completion of a flag, ignoring positional arguments.
func CompleteFlag(cmd *cobra.Command, flag string, by cobra.CompletionFunc) {
	_ = cmd.RegisterFlagCompletionFunc(flag, func(cmd *cobra.Command, _ []string, word string) ([]string, cobra.ShellCompDirective) {
		return by(cmd, nil, word)
	})
}
