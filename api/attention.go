package api

import (
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// attention returns the node's list as the request's role may see it.
func (c *call) attention(view *fsm.View) wire.Attention {
	list := c.node.Attention()
	resp := wire.Attention{Items: []wire.AttentionItem{}, Counts: list.Counts, Total: list.Total}
	for _, found := range list.Items {
		item := wire.AttentionItem{Kind: found.Kind, Key: found.Key, Detail: found.Detail, Since: found.Since}
		id, isWorker := strings.CutPrefix(item.Key, fsm.WorkerKey(""))
		if w, ok := view.Worker(id); ok && isWorker {
			item.Name = w.Name
		}
		// The client role may not read the events from which some failures are taken.
		mayNotRead := c.role == roleClient || isWorker && c.role != roleAdmin
		if found.Quote != "" && mayNotRead {
			item.Detail = found.Summary + ": " + redactFailure(found.Quote)
		}
		resp.Items = append(resp.Items, item)
	}
	return resp
}

// attentionReasons returns what the list says about key, as sentences of an explanation.
func attentionReasons(a wire.Attention, key string) (reasons []string) {
	for _, item := range a.Items {
		if item.Key == key {
			reasons = append(reasons, "the status lists it as "+item.Kind+": "+item.Detail)
		}
	}
	return reasons
}
