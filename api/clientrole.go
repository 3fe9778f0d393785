package api

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// This file keeps the role client away from the nodes' own work on the routes that it may call.
// Commands that name a session need no check, because the session's ID is a secret.

// checkKeys refuses the lease and job keys of the nodes' own work to all roles but admin.
// Holding such a lease would keep a worker or schedule from running.
func (c *call) checkKeys(keys ...string) error {
	for _, key := range keys {
		if prefix, _, nested := strings.Cut(key, "/"); nested && c.role != roleAdmin && isReserved(prefix) {
			return c.deny("use keys that begin with "+prefix+"/", "choose another key")
		}
	}
	return nil
}

// checkGroupName refuses the groups of the nodes' own work to all roles but admin.
func (c *call) checkGroupName(name string) error {
	if c.role != roleAdmin && isReserved(name) {
		return c.deny("use the group "+name, "choose another name")
	}
	return nil
}

func isReserved(name string) bool {
	return name == "miw" || name == fsm.WorkersGroup || name == fsm.SchedulesGroup
}

// checkGroupOwner refuses a group that a node has joined to all roles but admin. A PUT would
// override the settings and workloads that the node declares.
func (c *call) checkGroupOwner(name string) error {
	if err := c.checkGroupName(name); err != nil || c.role == roleAdmin {
		return err
	}
	view, _, err := c.node.Read(c.context(), node.Linearizable)
	if err != nil {
		return err
	}
	g, known := view.Group(name)
	if !known {
		return nil
	}
	for _, s := range g.Members() {
		if !s.Client {
			return c.deny(fmt.Sprintf("change the group %q, which node %s runs", name, s.NodeID), "choose another name")
		}
	}
	return nil
}

func (c *call) deny(what, fix string) error {
	return fsm.Errorf(fsm.CodePermissionDenied, "the token has the role %s, which may not %s: %s, or use a token with the role admin", c.role, what, fix)
}

// scopedKey returns the idempotency key under which the cluster stores the request's result.
// Other roles cannot name the keys of admin: they could otherwise use one up, or repeat a request
// and get its response, which may hold a session ID. The hash keeps the key within its limit.
func (c *call) scopedKey(key string) string {
	if c.role == roleAdmin {
		return key
	}
	return fmt.Sprintf("miw/%s/%x", c.role, sha256.Sum256([]byte(key)))
}
