package workercode

import "fmt"

// maxConfigDepth is the limit of package fsm. That refuses a deeper config as invalid JSON, in words
// that are replicated state and cannot change.
const maxConfigDepth = 1_000

// CheckConfigDepth returns an error if a value in a worker's config is inside too many arrays and
// objects. It ignores other errors in the JSON.
func CheckConfigDepth(config []byte) error {
	depth, quoted := 0, false
	for i := 0; i < len(config); i++ {
		switch c := config[i]; {
		case quoted && c == '\\':
			i++
		case quoted:
			quoted = c != '"'
		case c == ']' || c == '}':
			depth--
		case c <= ' ':
		case depth > maxConfigDepth:
			return fmt.Errorf("config is nested too deeply: at most %d levels are allowed", maxConfigDepth)
		case c == '[' || c == '{':
			depth++
		case c == '"':
			quoted = true
		}
	}
	return nil
}
