// Package userfile reads the text files that users write: settings, groups, tokens,
// keys and certificates. It accepts them as editors and shells on any system save them.
//
// Worker code is not text, and is never read through this package.
package userfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"unicode/utf16"
	"unicode/utf8"
)

// MaxSize is the size of the largest file that Read accepts.
const MaxSize = 64 << 20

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
		return nil, fmt.Errorf("%s: %w", path, err)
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

// Decode converts UTF-16 and UTF-32 to UTF-8, removes byte order marks at the start of a
// line, and ends lines with LF. Other bytes are unchanged, even if they are not valid
// UTF-8. The result may share memory with data.
func Decode(data []byte) ([]byte, error) {
	if width, order := encodingOf(data); width > 1 {
		var ok bool
		if data, ok = toUTF8(data, width, order); !ok {
			return nil, fmt.Errorf("the text begins as UTF-%d but is cut off or continues in another encoding: save it as UTF-8", 8*width)
		}
	}
	for bytes.HasPrefix(data, []byte(byteOrderMark)) {
		data = data[len(byteOrderMark):]
	}
	if bytes.IndexByte(data, '\n') < 0 {
		data = replace(data, "\r", "\n")
	}
	// Concatenated files, such as a certificate chain, have a mark at the start of each part.
	return replace(replace(data, "\r\n", "\n"), "\n"+byteOrderMark, "\n"), nil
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

// encodingOf returns the size and byte order of the code units of data. Without a byte
// order mark it relies on the first character being ASCII, as section 5.2 of YAML 1.2 does.
func encodingOf(data []byte) (width int, order binary.ByteOrder) {
	for _, width := range []int{4, 2} {
		for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
			if len(data) < width {
				continue
			}
			if r := codeUnit(data, width, order); r == 0xFEFF || 0 < r && r < utf8.RuneSelf {
				return width, order
			}
		}
	}
	return 1, nil
}

func codeUnit(data []byte, width int, order binary.ByteOrder) rune {
	if width == 2 {
		return rune(order.Uint16(data))
	}
	return rune(order.Uint32(data))
}

func toUTF8(data []byte, width int, order binary.ByteOrder) (text []byte, ok bool) {
	text = make([]byte, 0, len(data)/width)
	for ; len(data) >= width; data = data[width:] {
		r := codeUnit(data, width, order)
		if width == 2 && utf16.IsSurrogate(r) && len(data) >= 4 {
			data = data[2:]
			if r = utf16.DecodeRune(r, codeUnit(data, 2, order)); r == utf8.RuneError {
				return nil, false
			}
		}
		if !utf8.ValidRune(r) {
			return nil, false
		}
		text = utf8.AppendRune(text, r)
	}
	// A tool that is unaware of the encoding may have appended a one-byte newline.
	return text, len(data) == 0 || string(data) == "\n"
}
