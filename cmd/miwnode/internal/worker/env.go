package worker

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/internal/wire"
)

// checkEnvNames rejects a name in --env that has kept some of the syntax of a shell or a file.
func checkEnvNames(env map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(env)) {
		words := strings.Fields(name)
		exported := len(words) == 2 && words[0] == "export"
		padded := len(words) == 1 && words[0] != name
		if exported || padded {
			return fmt.Errorf("--env names the variable %q, not %q: give only NAME=VALUE, without export or spaces", name, words[len(words)-1])
		}
	}
	return nil
}

// checkEnvChange compares a reload with the variables that a worker has. It fails if --unset-env was
// given a list, and returns a note for each other part that will not have its apparent effect.
func checkEnvChange(w wire.Worker, req wire.ChangeWorkerRequest) (notes []string, err error) {
	for _, name := range req.UnsetEnv {
		switch _, set := w.Env[name]; {
		case set:
		case strings.ContainsAny(name, ", \t\n"):
			return nil, fmt.Errorf("%s has no variable %q: --unset-env takes one name, so repeat it for each", w.Name, name)
		case w.Next == nil: // the API does not show the variables of a reload that failed to load
			notes = append(notes, fmt.Sprintf("--unset-env %q has no effect: %s has no such variable", name, w.Name))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(req.Env)) {
		for _, other := range slices.Sorted(maps.Keys(w.Env)) {
			_, changed := req.Env[other]
			listed := strings.Contains(req.Env[name], ","+other+"=") || strings.Contains(req.Env[name], " "+other+"=")
			if listed && !changed {
				notes = append(notes, fmt.Sprintf("%q is not changed, because it is part of the value of %q: repeat --env for each variable", other, name))
			}
		}
	}
	return notes, nil
}
