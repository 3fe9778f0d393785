package node

// runsOfKey returns the number of runs of key that are remembered.
func (w *witness) runsOfKey(key string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if k := w.keys[key]; k != nil {
		return len(k.runs)
	}
	return 0
}

// state returns the number of the last report, and whether the clock is being watched.
func (l *runLog) state() (seq uint64, watching bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.seq, l.watching
}
