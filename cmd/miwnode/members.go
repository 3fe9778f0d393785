package main

import (
	"encoding/json"
	"errors"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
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
	if p.limit != 0 {
		q.Set("limit", p.limit.String())
	}
	if p.after != "" {
		q.Set("after", p.after)
	}
	return q
}

// printEndOfList reports that no entries follow --after.
func (a *app) printEndOfList(p paging) error {
	return a.printLine("No entries after %q.", p.after)
}

func (a *app) membersCommand() *cobra.Command {
	var page paging
	cmd := a.newReadCommand(readCommand{
		use: "members", short: "List the nodes of the cluster and their roles",
		example: `  miwnode members
  miwnode members -o json
  miwnode members remove node-3`,
		path: "/v1/members", flags: page.flags, query: func([]string) url.Values { return page.query() },
		show: func(raw []byte) error {
			var resp api.Members
			if err := json.Unmarshal(raw, &resp); err != nil {
				return err
			}
			if len(resp.Members) == 0 && page.after != "" {
				return a.printEndOfList(page)
			}
			if len(resp.Members) == 0 {
				return a.printLine("No members: this node has neither bootstrapped nor joined a cluster yet.")
			}
			t := newTable(a.stdout, "NODE", "ADDRESS", "VOTES", "LEADS", "GOSSIP", "SEEN", "VERSION", "ZONE", "LAG", "RELEASE", "LABELS")
			for _, m := range sortedByName(resp.Members, func(m api.Member) string { return m.NodeID }) {
				seen, lag := "", ""
				if m.LastContact != nil {
					seen = cmdutil.ShortDuration(time.Duration(*m.LastContact)) + " ago"
				}
				if m.Lag != nil {
					lag = strconv.FormatUint(*m.Lag, 10)
				}
				t.row(m.NodeID, m.Addr, m.Voter, m.Leader, m.Gossip, seen, m.Version, m.Zone, lag, m.Release, m.Labels)
			}
			if err := t.flush(); err != nil {
				return err
			}
			a.printNextPage(resp.Next)
			return nil
		},
	})
	cmd.AddCommand(a.removeMemberCommand())
	return cmd
}
