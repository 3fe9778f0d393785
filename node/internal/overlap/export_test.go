package overlap

// RunsOfKey returns the number of runs of key that are remembered.
func (w *Detector) RunsOfKey(key string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if k := w.keys[key]; k != nil {
		return len(k.runs)
	}
	return 0
}

// State returns the number of the last report, and whether the clock is being watched.
func (l *Reporter) State() (seq uint64, watching bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.seq, l.watching
}

func (w *Detector) Sizes() (keys, runs, finished int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.keys), w.total, len(w.aged)
}
