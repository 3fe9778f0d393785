package deploy

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestGuideSettings(t *testing.T) {
	guide := strings.ReplaceAll(read(t, "../docs/deploy.md")+read(t, "../docs/guarantees.md"), "--secret-file secret", "--secret-file /etc/miwnode/secret")
	examples := regexp.MustCompile("(?m)^miwnode start (--bind .+)").FindAllStringSubmatch(guide, -1)
	for _, m := range regexp.MustCompile(`(?m)^\| (\d+) s[^|]*\| (\S+) s \| (\S+) s \| (\S+) s `).FindAllStringSubmatch(guide, -1) {
		examples = append(examples, []string{m[0], fmt.Sprintf("--session-ttl %ss --renew-interval %ss --margin %ss --stop-budget %ss", m[1], m[2], m[3], m[4])})
	}
	if len(examples) != 7 {
		t.Fatalf("found %d examples, want 7", len(examples))
	}
	for _, m := range examples {
		checkConfig(t, nil, strings.Fields("start "+m[1]))
	}
}

// section returns the text between a heading of a page in docs/ and the next one.
func section(t *testing.T, page, heading string) string {
	t.Helper()
	_, text, _ := strings.Cut(read(t, "../docs/"+page), "## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	return text
}

// documented returns the shell blocks under a heading of a page in docs/.
func documented(t *testing.T, page, heading string) (blocks []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllStringSubmatch(section(t, page, heading), -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no commands under %q", page, heading)
	}
	return blocks
}
