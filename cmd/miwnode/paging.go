package main

import (
	"context"
	"errors"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
)

// paging holds the pagination flags of a list command.
type paging struct {
	limit positiveInt
	after string
}

// positiveInt is a flag value that accepts integers from 1. It is 0 if the flag is not
// set.
type positiveInt int

func (p *positiveInt) Type() string { return "number" }

func (p *positiveInt) String() string {
	if *p == 0 {
		return ""
	}
	return strconv.Itoa(int(*p))
}

func (p *positiveInt) Set(s string) error {
	n, err := strconv.ParseInt(s, 10, 32)
	if err != nil || n < 1 {
		return errors.New("must be a positive integer")
	}
	*p = positiveInt(n)
	return nil
}

func (p *paging) flags(cmd *cobra.Command) {
	cmd.Flags().Var(&p.limit, "limit", "maximum number of entries (default: 1000)")
	cmd.Flags().StringVar(&p.after, "after", "", "continue a previous listing after this entry")
}

func (p *paging) query() url.Values {
	q := url.Values{}
	setIfGiven(q, "limit", p.limit.String())
	setIfGiven(q, "after", p.after)
	return q
}

// printEndOfList reports that no entries follow --after.
func (a *app) printEndOfList(p paging) error {
	return a.printLine("No entries after %q.", p.after)
}

// flushPage prints a table, and the flag that fetches the next page if there is one.
func (a *app) flushPage(t *table, next string) error {
	if err := t.flush(); err != nil || next == "" {
		return err
	}
	return a.printLine("more: --after %s", next)
}

// setIfGiven sets a parameter unless its value is empty.
func setIfGiven(query url.Values, name, value string) {
	if value != "" {
		query.Set(name, value)
	}
}

// eachPage gets the pages of a list in order. visit returns the Next field of its page, or "" to
// stop.
func eachPage[T any](ctx context.Context, a *app, c *admin.Client, path string, query url.Values, visit func(page T) (next string)) error {
	for {
		var page T
		if _, err := a.call(ctx, c, admin.Request{Method: "GET", Path: path, Query: query}, &page); err != nil {
			return err
		}
		next := visit(page)
		if next == "" {
			return nil
		}
		query = withParameter(query, "after", next)
	}
}
