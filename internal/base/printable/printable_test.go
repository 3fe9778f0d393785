package printable

import "testing"

func TestEscape(t *testing.T) {
	const plain = "C:\\dir \"café\" 日本 👩\u200d💻 می\u200cروم \uFFFD"
	for text, want := range map[string]string{
		plain:                       plain,
		"a\nb\tc\r\x00\x7f":         `a\nb\tc\r\x00\x7f`,
		"\x1b]0;title\a\u009b2J":    `\x1b]0;title\a\u009b2J`,
		"\u202egpj\u2066\u200f":     `\u202egpj\u2066\u200f`,
		"\u2028\u2029\u200b\ufeff.": `\u2028\u2029\u200b\ufeff.`,
		"caf\xe9\xff\xe2\x82":       `caf\xe9\xff\xe2\x82`,
	} {
		if got := Escape(text); got != want || Escape(got) != want {
			t.Errorf("Escape(%q) = %q, want %q", text, got, want)
		}
	}
}
