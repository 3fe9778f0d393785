package node

// noSeams are those of a node that nobody reaches into.
var noSeams TestHooks

// SetTestHooks sets the seams of a configuration.
func SetTestHooks(c *Config, s TestHooks) { c.seams = &s }
