// Package userfile reads the text files that users write: settings, groups, tokens,
// keys and certificates. It accepts them as editors and shells on any system save them.
//
// Worker code is not text, and is never read through this package.
package userfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxSize is the size of the largest file that Read accepts.
const MaxSize = 8 << 20

const byteOrderMark = "\uFEFF"

// Read returns the text of a file or pipe, as Decode does. Its errors name the file and
// never quote its contents.
func Read(path string) ([]byte, error) { return ReadLimit(path, MaxSize) }

// ReadLimit is like Read, for a file of at most limit bytes, a multiple of 1 MiB.
func ReadLimit(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, int64(limit)+1))
	if err != nil {
		return nil, err
	}
	if info, err := f.Stat(); err == nil && !info.Mode().IsRegular() && len(data) > 0 {
		consumed.Store(path)
	}
	if len(data) > limit {
		return nil, fmt.Errorf("%s is larger than %d MiB", path, limit>>20)
	}
	text, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: save the file as UTF-8", path, err)
	}
	return text, nil
}

var consumed atomic.Value // of string

// Consumed returns the path of a pipe or a device whose text this process has read, and
// which a new start of the program could not read again. It returns "" if there is none.
func Consumed() string {
	path, _ := consumed.Load().(string)
	return path
}

// Decode converts UTF-16 that has a byte order mark to UTF-8, removes marks at the start of
// a line, and ends lines with LF. Other bytes are unchanged, even if they are not valid
// UTF-8. It refuses text with a NUL, which is how other wide encodings appear.
func Decode(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return nil, err
	}
	if i := bytes.IndexByte(text, 0); i >= 0 {
		return nil, fmt.Errorf("line %d has a NUL character, as in UTF-32 or in UTF-16 without a byte order mark", 1+bytes.Count(text[:i], []byte("\n")))
	}
	// The library copies UTF-8, but silently replaces invalid UTF-16 with U+FFFD.
	if bytes.Contains(text, []byte("\uFFFD")) && !bytes.HasSuffix(data, text) {
		return nil, errors.New("the text begins as UTF-16 but is cut off or has an invalid character")
	}
	if text = bytes.TrimLeft(text, byteOrderMark); bytes.IndexByte(text, '\n') < 0 {
		text = replace(text, "\r", "\n")
	}
	// Concatenated files, such as a certificate chain, have a mark at the start of each part.
	return replace(replace(text, "\r\n", "\n"), "\n"+byteOrderMark, "\n"), nil
}

// IsBlank reports whether a decoded text has only white space, as after a failed write.
func IsBlank(text []byte) bool { return len(bytes.TrimSpace(replace(text, byteOrderMark, ""))) == 0 }

// replace is bytes.ReplaceAll without a copy if there is nothing to replace.
func replace(data []byte, from, to string) []byte {
	if !bytes.Contains(data, []byte(from)) {
		return data
	}
	return bytes.ReplaceAll(data, []byte(from), []byte(to))
}
