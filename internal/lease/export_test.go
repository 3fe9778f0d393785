package lease

func (r *RunRegistry) Sizes() (claims, taken, runs, unclaimed int) {
	return len(r.claims), len(r.taken), len(r.runsOf), len(r.unclaimed)
}
