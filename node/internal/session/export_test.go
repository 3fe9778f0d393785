package session

func (s *RunRegistry) Sizes() (claims, taken, runs, unclaimed int) {
	return len(s.claims), len(s.taken), len(s.runsOf), len(s.strays)
}
