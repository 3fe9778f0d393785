package localcluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Children returns the IDs of the children of a process, such as a node's guard. Like the other
// functions in this file, it needs Linux.
func Children(pid int) (pids []int) {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid)) // one for each thread
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the thread may have exited
		for field := range strings.FieldsSeq(string(text)) {
			if child, err := strconv.Atoi(field); err == nil {
				pids = append(pids, child)
			}
		}
	}
	return pids
}

// Descendants returns the IDs of the descendants of a process, parents first.
func Descendants(pid int) (pids []int) {
	for _, child := range Children(pid) {
		pids = append(append(pids, child), Descendants(child)...)
	}
	return pids
}

// CPUShares waits for d, and returns the user and system time that each group of processes has
// used meanwhile, as a share of one core.
func CPUShares(ctx context.Context, d time.Duration, groups ...[]int) (shares []float64, err error) {
	before, begin := make([]time.Duration, len(groups)), make([]time.Time, len(groups))
	for i, pids := range groups {
		if before[i], err = cpuTime(pids); err != nil {
			return nil, err
		}
		begin[i] = time.Now()
	}
	if err := syncutil.Sleep(ctx, d); err != nil {
		return nil, err
	}
	for i, pids := range groups {
		after, err := cpuTime(pids)
		if err != nil {
			return nil, err
		}
		shares = append(shares, (after-before[i]).Seconds()/time.Since(begin[i]).Seconds())
	}
	return shares, nil
}

// ResidentMB returns the resident memory of a process.
func ResidentMB(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int
	_, err = fmt.Sscan(string(text), &size, &pages)
	return float64(pages*os.Getpagesize()) / (1 << 20), err
}
