package repotest

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// The first version heading of the changelog names the current release. Every other file that
// states the version must agree with it.
func TestVersionsAgree(t *testing.T) {
	t.Chdir(root)
	heading := regexp.MustCompile(`(?m)^## (\d+\.\d+\.\d+) \((unreleased|\d{4}-\d\d-\d\d)\)$|^## \d.*`).FindStringSubmatch(readText(t, "CHANGELOG.md"))
	if heading == nil || heading[1] == "" {
		t.Fatalf(`the first version heading of CHANGELOG.md is %q, want "## X.Y.Z (unreleased)" or "## X.Y.Z (YYYY-MM-DD)"`, heading)
	}
	version := heading[1]
	if _, err := os.Stat("contrib/gocron"); err != nil {
		t.Skip("needs a checkout: a downloaded module does not include contrib/gocron")
	}
	for path, want := range map[string]string{
		"clients/python/pyproject.toml":  "\nversion = \"" + version + "\"\n",
		"contrib/gocron/go.mod":          "github.com/miwnode/miwnode v" + version + "\n",
		"contrib/gocron/README.md":       "gocron@v" + version + "\n",
		"contrib/otel/go.mod":            "github.com/miwnode/miwnode v" + version + "\n",
		"contrib/otel/README.md":         "otel@v" + version + "\n",
		"examples/tenants/go.mod":        "github.com/miwnode/miwnode v" + version + "\n",
		"deploy/helm/miwnode/Chart.yaml": "\nversion: " + version + "\nappVersion: \"" + version + "\"\n",
		"docs/install.md":                "miwnode@v" + version + "\n",
	} {
		if !strings.Contains(readText(t, path), want) {
			t.Errorf("CHANGELOG.md begins with %s, but %s lacks %q", version, path, want)
		}
	}
}
