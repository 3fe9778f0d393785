package artifact

import "net/netip"

// SetRefuse replaces the address check.
func (w *Web) SetRefuse(refuse func(netip.Addr) error) { w.refuse = refuse }

// CheckPublic is the default address check.
var CheckPublic = checkPublic
