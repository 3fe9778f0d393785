package overlap

// RunsOfKey returns the number of runs of key that are remembered.
func (d *Detector) RunsOfKey(key string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if k := d.keys[key]; k != nil {
		return len(k.runs)
	}
	return 0
}

// State returns the number of the last report, and whether the clock is being watched.
func (r *Reporter) State() (seq uint64, watching bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seq, r.watching
}

func (d *Detector) Sizes() (keys, runs, finished int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.keys), d.total, len(d.finished)
}
