package syncutil

import (
	"sync"
)

// Each calls f concurrently for every item, and returns the results in order.
func Each[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { results[i] = f(item) })
	}
	wg.Wait()
	return results
}
