package settings

import (
	"io"
	"io/fs"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/config/duration"
)

// Builder parses settings and collects their errors.
type Builder struct {
	Values Values
	Errs   Summary
	Notes  Summary

	invalid     map[string]bool // settings that already have an error
	embedded    bool            // see NewEmbeddedBuilder
	unreadCreds bool            // an error about the credentials has been reported
}

// NewBuilder returns a Builder for miwnode start.
func NewBuilder(s Values) *Builder { return &Builder{Values: s, invalid: map[string]bool{}} }

func (b *Builder) text(name string) string { return b.Values[name].Text() }

// Errorf adds an error about a setting. The text continues a sentence that starts with its origin.
func (b *Builder) Errorf(name, format string, args ...any) {
	b.invalid[name] = true
	b.Errs.Addf(name+format, "%s "+format, append([]any{b.Values[name].Origin}, args...)...)
}

// Notef is like Errorf, for a value that is valid but probably unintended.
func (b *Builder) Notef(name, format string, args ...any) {
	b.Notes.Addf(name+format, "%s "+format, append([]any{b.Values[name].Origin}, args...)...)
}

func (b *Builder) duration(name string) time.Duration {
	s := b.text(name)
	switch d, err := duration.Parse(s); {
	case err != nil:
		b.Errorf(name, "is %q: %w", s, err)
	case d <= 0:
		b.Errorf(name, "is %q: it must be a positive duration such as 10s", s)
	default:
		return d
	}
	return 0
}

// durationOrZero is like duration, for a setting that 0 turns off.
func (b *Builder) durationOrZero(name string) time.Duration {
	if d, err := duration.Parse(b.text(name)); err == nil && d == 0 {
		return 0
	}
	return b.duration(name)
}

func (b *Builder) number(name string) int {
	s := b.text(name)
	if s == "" {
		return 0
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 {
		b.Errorf(name, "is %q: it must be a non-negative integer", s)
		return 0
	}
	return n
}

// mode parses permission bits, which are octal with or without a prefix.
func (b *Builder) mode(name string) fs.FileMode {
	s := b.text(name)
	if s == "" {
		return 0
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(s, "0o"), 8, 9)
	if err != nil || n == 0 {
		b.Errorf(name, "is %q: it must be an octal mode such as 0660", s)
		return 0
	}
	return fs.FileMode(n)
}

func (b *Builder) boolean(name string) bool {
	v, err := strconv.ParseBool(b.text(name))
	if err != nil {
		b.Errorf(name, "is %q: it must be true or false", b.text(name))
	}
	return v
}

// nextLabel matches the start of a second label within the value of the first.
var nextLabel = lazyregexp.New(`[, ][\w./-]+=`)

func (b *Builder) labels(name string) map[string]string {
	labels := map[string]string{}
	for _, l := range b.Values[name].Values {
		k, v, ok := strings.Cut(l, "=")
		if !ok || k == "" {
			b.Errorf(name, "is %q: it must be k=v", l)
			continue
		}
		if _, twice := labels[k]; twice {
			b.Errorf(name, "sets %q twice", k)
		}
		if nextLabel().MatchString(v) {
			b.Notef(name, "sets the one label %q to %.60q: to set several, repeat --label, or use commas in MIW_LABEL", k, v)
		}
		labels[k] = v
	}
	return labels
}

func (b *Builder) logger(stderr io.Writer) *slog.Logger {
	var level slog.Level
	if err := level.UnmarshalText([]byte(b.text("log-level"))); err != nil {
		b.Errorf("log-level", "is %q: it must be debug, info, warn or error", b.text("log-level"))
	}
	opts := &slog.HandlerOptions{Level: level}
	switch format := b.text("log-format"); format {
	case "json":
		return asynclog.Wrap(slog.New(slog.NewJSONHandler(stderr, opts)))
	case "text":
	default:
		b.Errorf("log-format", "is %q: it must be text or json", format)
	}
	return asynclog.Wrap(slog.New(slog.NewTextHandler(stderr, opts)))
}
