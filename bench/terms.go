//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// term is the time for which a replica ran the singleton, in hostTime.
type term struct{ begin, end time.Duration }

// recordTerm is the singleton. It appends the times at which it begins and ends to a file
// beside the server's directory.
func recordTerm(dir string, stop <-chan struct{}) error {
	begin := hostTime()
	f, err := os.OpenFile(dir+".terms", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err1 := fmt.Fprintln(f, int64(begin))
	<-stop
	_, err2 := fmt.Fprintln(f, int64(hostTime()))
	return errors.Join(err1, err2, f.Close())
}

// readTerms returns what recordTerm has written. A term in progress never ends.
func readTerms(servers []*server) (terms []term, err error) {
	for _, s := range servers {
		text, err := os.ReadFile(s.Dir + ".terms")
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for i, field := range strings.Fields(string(text)) {
			n, err := strconv.ParseInt(field, 10, 64)
			switch {
			case err != nil:
				return nil, err
			case i%2 == 0:
				terms = append(terms, term{time.Duration(n), math.MaxInt64})
			default:
				terms[len(terms)-1].end = time.Duration(n)
			}
		}
	}
	return terms, nil
}

// gapsBetween returns the times from the end of each term to the beginning of the next. It
// fails unless the singleton has moved, never ran twice at once, and still runs.
func gapsBetween(terms []term) ([]time.Duration, error) {
	if len(terms) < 2 {
		return nil, errors.New("the singleton never moved")
	}
	terms = slices.SortedFunc(slices.Values(terms), func(a, b term) int { return cmp.Compare(a.begin, b.begin) })
	var gaps []time.Duration
	for i, next := range terms[1:] {
		if next.begin < terms[i].end {
			return nil, errors.New("two replicas ran the singleton at once")
		}
		gaps = append(gaps, next.begin-terms[i].end)
	}
	if terms[len(terms)-1].end != math.MaxInt64 {
		return nil, errors.New("no replica runs the singleton after the deploy")
	}
	return gaps, nil
}
