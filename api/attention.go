package api

import (
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// Attention is the part of GET /v1/status that lists the work that needs attention.
type Attention struct {
	Items  []AttentionItem `json:"attention"`        // at most 100
	Counts map[string]int  `json:"attention_counts"` // by kind, including what Items omits
	Total  int             `json:"attention_total"`
}

// AttentionItem is one singleton, workload, schedule, worker or group that needs attention.
type AttentionItem struct {
	Kind   string    `json:"kind"`           // stuck, stalled, refused, unowned, overdue, failing or displaced
	Key    string    `json:"key"`            // the key of its lease, the name of a group, or the place of displaced state
	Name   string    `json:"name,omitempty"` // of a worker
	Detail string    `json:"detail"`
	Since  time.Time `json:"since"`
}

// attentionLister is an optional part of Node.
type attentionLister interface{ Attention() node.Attention }

var _ attentionLister = (*node.Node)(nil)

// attention returns the node's list as the request's role may see it.
func (c *call) attention(view *fsm.View) Attention {
	list := node.Attention{Counts: map[string]int{}}
	if n, ok := c.node.(attentionLister); ok {
		list = n.Attention()
	}
	resp := Attention{Items: []AttentionItem{}, Counts: list.Counts, Total: list.Total}
	for _, found := range list.Items {
		item := AttentionItem{Kind: found.Kind, Key: found.Key, Detail: found.Detail, Since: found.Since}
		id, isWorker := strings.CutPrefix(item.Key, fsm.WorkerKey(""))
		if w, ok := view.Worker(id); ok && isWorker {
			item.Name = w.Name
		}
		// The client role may not read the events from which some failures are taken.
		if summary, failure, quotes := strings.Cut(item.Detail, ": "); quotes && c.role != roleAdmin && (isWorker || c.role == roleClient) {
			item.Detail = summary + ": " + redactFailure(failure)
		}
		resp.Items = append(resp.Items, item)
	}
	return resp
}

// reasons returns what the list says about key, as sentences of an explanation.
func (a Attention) reasons(key string) (reasons []string) {
	for _, item := range a.Items {
		if item.Key == key {
			reasons = append(reasons, "the status lists it as "+item.Kind+": "+item.Detail)
		}
	}
	return reasons
}
