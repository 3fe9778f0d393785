package settings

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/config/userfile"
)

// ConfigPath returns the config file that Resolve reads, or "".
func ConfigPath(flags []string, lookupEnv func(string) (string, bool)) string {
	file, _ := lookupEnv("MIW_CONFIG")
	for _, next := range flags {
		file = cmp.Or(next, file)
	}
	path, _, _ := userfile.ExpandHome(file, lookupEnv) // Resolve reports the error
	return path
}

// UsesFile reports whether any setting comes from the config file.
func (s Values) UsesFile() bool {
	return slices.ContainsFunc(All, func(st Setting) bool { return strings.HasSuffix(s[st.Name].Origin, ": "+st.Name) })
}

// WithoutFiles returns settings that name no files and need no credentials.
func (s Values) WithoutFiles() Values {
	s = maps.Clone(s)
	for _, name := range append([]string{"group", "crontab", "tls-shared-name", SecretVariable}, credentialSettings...) {
		s[name] = Value{Origin: "default"}
	}
	s["insecure"] = Value{Values: []string{"true"}, Origin: "default"}
	return s
}

// NeedRestart returns the settings that differ and that a running node cannot change.
func NeedRestart(running, next Values) (names []string) {
	for _, s := range All {
		a, b := running[s.Name], next[s.Name]
		derived := a.Origin == "default" && b.Origin == "default"
		if s.Name != "group" && s.Name != "crontab" && !derived && !slices.Equal(a.Values, b.Values) {
			names = append(names, s.Name)
		}
	}
	return names
}
