package lease

func (r *RunRegistry) Sizes() (claims, taken, unclaimed int) {
	return len(r.claims), len(r.taken), len(r.unclaimed)
}
