package settings

import (
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// NewEmbeddedBuilder returns a Builder for a program that embeds a node, with the settings
// of the environment. Compared with miwnode start, it applies only settings that are given,
// refuses those that declare commands, requires a token for the API on loopback too, and
// names variables instead of flags.
func NewEmbeddedBuilder(lookupEnv func(string) (string, bool)) *Builder {
	s, err := Resolve(nil, nil, lookupEnv)
	b := NewBuilder(s)
	b.embedded = true
	if err != nil {
		b.Errs.Add(err)
	}
	for _, name := range commandSettings {
		if s[name].Text() != "" {
			b.Errorf(name, "is set, but only miwnode start runs commands: remove it, and declare the work in the program")
		}
	}
	return b
}

// Warnings returns the warnings and notes for a program that embeds a node.
func (b *Builder) Warnings(c service.Config) []string {
	all := b.Values.Warnings(c)
	for _, note := range b.Notes.List {
		all = append(all, note.Error())
	}
	for i, text := range all {
		all[i] = replaceFlags(text)
	}
	return all
}

var flagName = lazyregexp.New(`(?m)(^| )--[a-z-]+`)

// WithoutFlags returns an error whose message has variables in place of the flags in err.
func WithoutFlags(err error) error { return flaglessError{err} }

type flaglessError struct{ error }

func (e flaglessError) Error() string { return replaceFlags(e.error.Error()) }
func (e flaglessError) Unwrap() error { return e.error }

func replaceFlags(text string) string {
	return flagName().ReplaceAllStringFunc(text, func(match string) string {
		space, name, _ := strings.Cut(match, "--")
		if name != "config" && !slices.ContainsFunc(All, func(s Setting) bool { return s.Name == name }) {
			return match
		}
		return space + Setting{Name: name}.Env()
	})
}
