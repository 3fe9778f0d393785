package deploy

import (
	"regexp"
	"strings"
	"testing"
)

func TestGuideSettings(t *testing.T) {
	guide := strings.ReplaceAll(read(t, "../docs/deploy.md"), "--secret-file secret", "--secret-file /etc/miwnode/secret")
	examples := regexp.MustCompile("(?m)^(?:miwnode start |\\| `)(--(?:bind|session-ttl) [^`\n]+)").FindAllStringSubmatch(guide, -1)
	if len(examples) != 3 {
		t.Fatalf("found %d examples, want 3", len(examples))
	}
	for _, m := range examples {
		checkConfig(t, nil, strings.Fields("start "+m[1]))
	}
}
