// Package crashlog tells a node which work has ended its last process with a panic. The Go runtime writes
// the traceback to a file, and the next process reads the pprof label of the run from it.
package crashlog

import (
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	// maxAge is the age from which a traceback says nothing about the deaths that are happening now.
	maxAge = 10 * time.Minute
	// maxRead limits the memory for a traceback. The key follows the panic message.
	maxRead = 16 << 20
)

// Take removes the traceback at path, and returns the lease key of the run whose goroutine panicked.
// It returns "" if the traceback names none, is old, or does not exist.
func Take(path string, now time.Time) string {
	defer os.Remove(path)
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || now.Sub(info.ModTime()) > maxAge {
		return ""
	}
	traceback, _ := io.ReadAll(io.LimitReader(f, maxRead)) // a part can name the key too
	return panickedKey(string(traceback))
}

// panickedKey returns the label miw_key of the first goroutine in a traceback, if that has panicked. After
// a signal or a fatal error, such as a lack of memory, the first goroutine can be any.
func panickedKey(traceback string) string {
	if !strings.HasPrefix(traceback, "panic: ") {
		return ""
	}
	// The runtime indents every further line of the message, so the message cannot imitate a goroutine.
	_, stack, _ := strings.Cut(traceback, "\ngoroutine ")
	header, _, _ := strings.Cut(stack, "\n")
	_, labels, _ := strings.Cut(header, "] {")
	return keyOf(labels)
}

// label matches one label in the first line of a goroutine. Names and values are quoted if necessary.
var label = regexp.MustCompile(`("(?:[^"\\]|\\.)*"|[^" :]*): ("(?:[^"\\]|\\.)*"|[^" ,}]*)`)

func keyOf(labels string) string {
	for _, match := range label.FindAllStringSubmatch(labels, -1) {
		if name, value := match[1], match[2]; name == "miw_key" {
			if unquoted, err := strconv.Unquote(value); err == nil {
				return unquoted
			}
			return value
		}
	}
	return ""
}
