package yamlfile

import (
	"errors"
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/internal/base/lazyregexp"
)

// maxEntries bounds the memory for the tree of a file. An entry takes up to two nodes, or about 400 bytes,
// and can be written in two. No limit on the size of the file can therefore both admit a large group and
// protect a small node.
const maxEntries = 250_000

var errTooManyEntries = fmt.Errorf("has more than %d keys, list items and comments: share repeated values through an alias, move long commands to a script, or split it into several groups and files", maxEntries)

// countEntries returns an upper bound on the entries of a YAML or JSON text, without parsing it. Every
// map, list, entry, anchor and comment begins with one of the marks that it counts.
func countEntries(text string) (n int) {
	for i := range len(text) {
		switch text[i] {
		case ':', ',', '?', '[', '{', '#', '&':
			n++
		case '-':
			if endsWord := i+1 == len(text) || text[i+1] <= ' ' || text[i+1] > '~'; endsWord {
				n++
			}
		}
	}
	return n
}

// checkSize refuses a text whose tree may be too large.
func checkSize(text string) error {
	if countEntries(text) > maxEntries {
		return errTooManyEntries
	}
	// The parser copies the directive's prefix into every tag that uses it.
	if strings.Contains(text, "%TAG") && tagDirective().MatchString(text) {
		return errors.New("has a %TAG directive, which is not supported: remove it")
	}
	return nil
}

var tagDirective = lazyregexp.New(`(?:^|[\n\r\x{85}\x{2028}\x{2029}])\x{FEFF}?%TAG[ \t]`)
