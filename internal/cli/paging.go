package cli

import (
	"context"
	"errors"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
)

// Paging holds the pagination flags of a list command.
type Paging struct {
	limit PositiveInt
	After string
}

// PositiveInt is a flag value that accepts integers from 1. It is 0 if the flag is not
// set.
type PositiveInt int

func (p *PositiveInt) Type() string { return "number" }

func (p *PositiveInt) String() string {
	if *p == 0 {
		return ""
	}
	return strconv.Itoa(int(*p))
}

func (p *PositiveInt) Set(s string) error {
	n, err := strconv.ParseInt(s, 10, 32)
	if err != nil || n < 1 {
		return errors.New("must be a positive integer")
	}
	*p = PositiveInt(n)
	return nil
}

// Flags declares --limit and --after.
func (p *Paging) Flags(cmd *cobra.Command) {
	cmd.Flags().Var(&p.limit, "limit", "maximum number of entries (default: 1000)")
	cmd.Flags().StringVar(&p.After, "after", "", "continue a previous listing after this entry")
}

// Query returns the parameters for the flags that were given.
func (p *Paging) Query() url.Values {
	q := url.Values{}
	SetIfGiven(q, "limit", p.limit.String())
	SetIfGiven(q, "after", p.After)
	return q
}

// PrintEndOfList reports that no entries follow --after.
func (a *App) PrintEndOfList(p Paging) error {
	return a.PrintLine("No entries after %q.", p.After)
}

// FlushPage prints a table, and the flag that fetches the next page if there is one.
func (a *App) FlushPage(t *Table, next string) error {
	if err := t.Flush(); err != nil || next == "" {
		return err
	}
	return a.PrintLine("more: --after %s", next)
}

// SetIfGiven sets a parameter unless its value is empty.
func SetIfGiven(query url.Values, name, value string) {
	if value != "" {
		query.Set(name, value)
	}
}

// EachPage gets the pages of a list in order. visit returns the Next field of its page, or "" to
// stop.
func EachPage[T any](ctx context.Context, a *App, c *admin.Client, path string, query url.Values, visit func(page T) (next string)) error {
	for {
		var page T
		if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: path, Query: query}, &page); err != nil {
			return err
		}
		next := visit(page)
		if next == "" {
			return nil
		}
		query = withParameter(query, "after", next)
	}
}
