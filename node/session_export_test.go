package node

func (s *slots) sizes() (claims, taken, runs, unclaimed int) {
	return len(s.claims), len(s.taken), len(s.runsOf), len(s.strays)
}
