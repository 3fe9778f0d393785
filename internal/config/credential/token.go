package credential

import (
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/internal/config/userfile"
)

// minTokenLen is the length of the shortest token in a token file.
const minTokenLen = 16

// ReadTokens returns at least one API token, or an error that does not quote the file.
func ReadTokens(path string) (tokens []string, err error) {
	b, err := userfile.Read(path)
	if err != nil {
		return nil, fmt.Errorf("token file: %w", err)
	}
	// A lone token may begin with any character.
	hasComments := strings.Contains(strings.TrimSpace(string(b)), "\n")
	for i, line := range strings.Split(string(b), "\n") {
		switch token := strings.TrimSpace(line); {
		case token == "" || hasComments && token[0] == '#':
		case len(token) < minTokenLen:
			return nil, fmt.Errorf("token file %s holds %d characters on line %d: a token needs at least %d (miwnode keygen creates one)", path, len(token), i+1, minTokenLen)
		case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
			return nil, fmt.Errorf("token file %s line %d: a token must be printable ASCII without blanks", path, i+1)
		default:
			tokens = append(tokens, token)
		}
	}
	if tokens == nil {
		return nil, fmt.Errorf("token file %s holds no token: a token needs at least %d characters (miwnode keygen creates one)", path, minTokenLen)
	}
	return tokens, nil
}
