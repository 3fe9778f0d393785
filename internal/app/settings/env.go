package settings

import (
	"path/filepath"
	"regexp"
	"strings"

	"github.com/miwnode/miwnode/node"
)

// Unlike a shell, docker run --env-file and kubectl --from-env-file keep the quotes and the
// trailing comment of a value. systemd's EnvironmentFile keeps the comment.
var (
	quoted          = regexp.MustCompile(`^\s*(?:"(.*)"|'(.*)')\s*(?:#.*)?$`)
	possibleComment = regexp.MustCompile(`\s#`)
	comment         = regexp.MustCompile(`[ \t]+#[ \t].*`) // does not match "project #2"
)

const envFileAdvice = "in an env file, write values without quotes, and comments on lines of their own"

// fromEnv parses the value of the setting's variable.
func (s Setting) fromEnv(value string) Value {
	r := Value{Origin: s.Env()}
	switch rest := comment.ReplaceAllString(value, ""); {
	case s.Kind == KindLines: // commands have their own syntax
	case s.Name == "join" && rest != value && len(splitEnv(s.Kind, rest)) > 0:
		value, r.notes = rest, []string{r.Origin + " has a comment, which is ignored: " + envFileAdvice}
	default:
		r.notes = envFileNotes(r.Origin, value)
	}
	r.Values = splitEnv(s.Kind, value)
	return r
}

// envFileNotes reports what an env file has probably left in a value.
func envFileNotes(variable, value string) []string {
	var what string
	switch {
	case quoted.MatchString(value):
		what = "quotes"
	case possibleComment.MatchString(value):
		what = "text after #"
	case value != strings.TrimSpace(value) && variable == "MIW_DATA_DIR":
		return []string{variable + " begins or ends with white space, which is part of the path: remove it"}
	default:
		return nil
	}
	return []string{"the value of " + variable + " includes its " + what + ": " + envFileAdvice}
}

// checkDataDirVariable refuses to create a persistent data directory beside the one that MIW_DATA_DIR
// clearly means. A directory that exists stays in use, because it may hold the node's state.
func (b *Builder) checkDataDirVariable(c node.Config) {
	if v := b.Values["data-dir"]; v.Origin != "MIW_DATA_DIR" || v.Text() != c.DataDir || c.Ephemeral {
		return
	}
	meant := comment.ReplaceAllString(c.DataDir, "")
	mistaken := meant != c.DataDir && fileExists(meant)
	if m := quoted.FindStringSubmatch(c.DataDir); m != nil {
		meant = m[1] + m[2]
		mistaken = filepath.IsAbs(meant) || fileExists(meant)
	}
	switch {
	case !mistaken:
	case fileExists(c.DataDir):
		b.Notef("data-dir", "has put the state in %q: before you correct the variable, stop the node and move the state to %s, then start it once with --moved", c.DataDir, meant)
	default:
		b.Errorf("data-dir", "is %q, so the state would not be in %s: %s", c.DataDir, meant, envFileAdvice)
	}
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
