package fsm

// ClientBoot returns the node's newest boot that has proposed a command, or 0.
func (v *View) ClientBoot(nodeID string) uint64 {
	if c, ok := v.clients.Get(nodeID); ok {
		return c.boot
	}
	return 0
}

// CatalogHash returns the hash that [NewCatalog] returns for specs, or "" if they are invalid.
func CatalogHash(specs []Spec) string {
	hash, _, _ := NewCatalog(specs)
	return hash
}

const (
	MaxJobs              = maxJobs
	MaxOpenRuns          = maxOpenRuns
	MaxResults           = maxResults
	MaxSources           = maxSources
	MaxWaiters           = maxWaiters
	MaxWaitersPerKey     = maxWaitersPerKey
	MaxWorkerConfigBytes = maxWorkerConfigBytes
)
