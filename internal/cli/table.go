package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/miwnode/miwnode/internal/base/printable"
)

// Table writes aligned columns; the first row is the heading. Cells are escaped, so a row
// is always one line.
type Table struct {
	w *tabwriter.Writer
}

// NewTable begins a table. Flush writes it to out.
func NewTable(out io.Writer, heading ...string) *Table {
	t := &Table{w: tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)}
	t.write(heading)
	return t
}

func (t *Table) Row(cells ...any) {
	texts := make([]string, len(cells))
	for i, c := range cells {
		texts[i] = Cell(c)
	}
	t.write(texts)
}

func (t *Table) write(texts []string) {
	escaped := make([]string, len(texts))
	for i, text := range texts {
		escaped[i] = printable.Escape(text)
	}
	fmt.Fprintln(t.w, strings.Join(escaped, "\t"))
}

func (t *Table) Flush() error { return t.w.Flush() }

var digits = regexp.MustCompile(`[0-9]+`)

// SortedByName returns the items in the order of their names, with s2 before s10. The API orders
// and pages by bytes, so this orders only the rows of one page.
func SortedByName[T any](items []T, name func(T) string) []T {
	keys := make(map[string]string, len(items))
	for _, item := range items {
		// With its length in front, a number compares as text.
		keys[name(item)] = digits.ReplaceAllStringFunc(name(item), func(n string) string {
			n = strings.TrimLeft(n, "0")
			return fmt.Sprintf("%04d%s", len(n), n)
		})
	}
	return slices.SortedStableFunc(slices.Values(items), func(a, b T) int { return strings.Compare(keys[name(a)], keys[name(b)]) })
}

// Cell formats a value for a table. An empty value becomes a dash, so that scripts can
// split rows on white space.
func Cell(v any) string {
	switch v := v.(type) {
	case string:
		if v == "" {
			return "-"
		}
		return v
	case bool:
		if v {
			return "yes"
		}
		return "-"
	case time.Time:
		if v.IsZero() {
			return "-"
		}
		return v.UTC().Format("2006-01-02 15:04:05.000Z")
	case time.Duration:
		return ShortDuration(v)
	case map[string]string:
		pairs := make([]string, 0, len(v))
		for k, value := range v {
			pairs = append(pairs, k+"="+value)
		}
		slices.Sort(pairs)
		return Cell(strings.Join(pairs, ","))
	}
	return fmt.Sprint(v)
}

// uuidTail matches the UUID at the end of an instance ID and captures its first eight
// digits.
var uuidTail = regexp.MustCompile(`([0-9a-f]{8})-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$`)

// ShortID abbreviates an instance ID for display. Commands accept the result as a prefix,
// and JSON output has the full ID.
func ShortID(id string) string { return uuidTail.ReplaceAllString(id, "$1") }
