package fsm

// Accounts returns all the sums that Apply maintains, as a comparable value.
func (v *View) Accounts() any { return [...]any{v.usage, v.memberKeys, v.catalogBytes, v.workerBytes} }
