package propose

// window is the set of request IDs in use: [low, next) without the finished ones.
type window struct {
	low, next uint64
	finished  map[uint64]struct{}
}

func (w *window) take() uint64 {
	w.next++
	return w.next - 1
}

// open reports whether the ID is in use.
func (w *window) open(seq uint64) bool {
	_, done := w.finished[seq]
	return seq >= w.low && seq < w.next && !done
}

func (w *window) finish(seq uint64) {
	if !w.open(seq) {
		return
	}
	if seq != w.low {
		if w.finished == nil {
			w.finished = map[uint64]struct{}{}
		}
		w.finished[seq] = struct{}{}
		return
	}
	for w.low++; w.low < w.next; w.low++ {
		if _, ok := w.finished[w.low]; !ok {
			return
		}
		delete(w.finished, w.low)
	}
}

func (w *window) size() uint64 { return w.next - w.low }
