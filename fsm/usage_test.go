package fsm

// Accounts returns all the sums that Apply maintains, as a comparable value.
func (v *View) Accounts() any { return [...]any{v.usage, v.memberKeys, v.catalogBytes, v.workerBytes} }

// Limit returns the limit with which the waiter asked, or 0.
func (w *Waiter) Limit() int { return int(w.limit) }
