package node

// InterruptedBy returns options under which a step is not taken if stop returns an error.
func (o RecoverOptions) InterruptedBy(stop func() error) RecoverOptions {
	o.beforeStep = stop
	return o
}
