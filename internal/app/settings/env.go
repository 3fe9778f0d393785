package settings

import (
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
	"github.com/miwnode/miwnode/internal/base/userpath"
)

// Unlike a shell, docker run --env-file and kubectl --from-env-file keep the quotes and the
// trailing comment of a value. systemd's EnvironmentFile keeps the comment.
var (
	quoted          = lazyregexp.New(`^\s*(".*"|'.*')\s*(#.*)?$`)
	possibleComment = lazyregexp.New(`\s#`)
	comment         = lazyregexp.New(`[ \t]+#[ \t].*`) // in "a, #b, c", the last host still counts
)

const envFileAdvice = "in an env file, write values without quotes, and comments on lines of their own"

// fromEnv parses the value of the setting's variable.
func (s Setting) fromEnv(value string) Value {
	r := Value{Origin: s.Env()}
	switch rest := comment().ReplaceAllString(value, ""); {
	case s.Kind == KindLines: // commands have their own syntax
	case s.Name == "join" && rest != value && len(splitEnv(s.Kind, rest)) > 0:
		value, r.notes = rest, []string{r.Origin + " has a comment, which is ignored: " + envFileAdvice}
	default:
		r.notes = envFileNotes(r.Origin, value)
	}
	r.Values = splitEnv(s.Kind, value)
	return r
}

// envFileNotes reports what an env file has probably left in a value. The value stays as it is:
// a node may have its state under that name, and clients look for its socket there.
func envFileNotes(variable, value string) []string {
	var what string
	isDataDir := variable == "MIW_DATA_DIR"
	switch {
	case quoted().MatchString(value):
		what = "the quotes"
	case possibleComment().MatchString(value):
		what = "the text after #"
	case isDataDir && value != strings.TrimSpace(value):
		what = "the white space"
	default:
		return nil
	}
	note := fmt.Sprintf("%s is %.100q, including %s: %s", variable, value, what, envFileAdvice)
	if isDataDir {
		abs, _ := userpath.Abs(value)
		note += fmt.Sprintf("; the data directory is %q, which may be outside the intended volume, so move any state in it before you correct the variable", abs)
	}
	return []string{note}
}

func splitEnv(k Kind, value string) []string {
	sep := ""
	switch k {
	case KindList:
		sep = ","
	case KindLines:
		sep = "\n"
	case KindString, KindDuration, KindBool:
		return []string{value}
	}
	var values []string
	for _, v := range strings.Split(value, sep) {
		if v = strings.TrimSpace(v); v != "" {
			values = append(values, v)
		}
	}
	return values
}
