package repotest

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// TestDocs_LinksResolve checks the relative links of every Markdown file, and
// their anchors.
func TestDocs_LinksResolve(t *testing.T) {
	t.Chdir(root)
	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	codeSpan := regexp.MustCompile("`[^`\n]*`")
	pages := filesWithSuffix(t, ".", ".md")
	if !slices.Contains(pages, "README.md") {
		t.Fatalf("README.md is not among the pages %v", pages)
	}
	for _, page := range pages {
		for _, m := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(prose(t, page), ""), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			path, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if path != "" {
				target = filepath.Join(filepath.Dir(page), path)
			}
			if _, err := os.Stat(target); err != nil || !filepath.IsLocal(target) {
				t.Errorf("%s links to %s, which is not in the repository", page, m[1])
			} else if anchor != "" && strings.HasSuffix(target, ".md") && !slices.Contains(anchors(t, target), anchor) {
				t.Errorf("%s links to %s, but %s has no such heading", page, m[1], target)
			}
		}
	}
}

// TestDocs_ReleasedLinksResolve checks the links in the alerts, messages and deployment files of
// the last release, which cannot be changed any more.
func TestDocs_ReleasedLinksResolve(t *testing.T) {
	t.Chdir(root)
	links := strings.Fields(`adoption.md cli.md commands.md deploy.md#probes ephemeral.md groups.md#reshard
		guarantees.md#work-that-does-not-stop kubernetes.md proxy.md python.md quickstart.md recovery.md
		reference.md#limits routing.md security.md#roles`)
	for _, alert := range strings.Fields(`
		apioverloaded certificateexpiring clockwrong clusterdown declarationrefused diskslow diskspacelow frequentelections
		gossipsendsfailing nodedown nodenotready nofailuretolerance noquorum overlap recoveredautomatically reloadfailed
		replicadiverged rivalcluster runstalled runstuck schedulefailed scheduleoverdue shortofcpu
		snapshotfailed statebudgetnearlyfull statedisplaced workfailing workloadheld workunowned`) {
		links = append(links, "monitoring.md#miwnode"+alert)
	}
	for _, link := range links {
		page, anchor, _ := strings.Cut(link, "#")
		if all := anchors(t, "docs/"+page); anchor != "" && !slices.Contains(all, anchor) {
			t.Errorf("a release links to docs/%s, which no longer exists", link)
		}
	}
}

// TestDocs_CitedTestsExist checks the test names that Markdown files put in code spans.
func TestDocs_CitedTestsExist(t *testing.T) {
	t.Chdir(root)
	var source strings.Builder
	for _, path := range filesWithSuffix(t, ".", ".go") {
		source.WriteString(readText(t, path))
	}
	for _, page := range filesWithSuffix(t, ".", ".md") {
		for _, m := range regexp.MustCompile("`(Test[A-Z]\\w*)`").FindAllStringSubmatch(prose(t, page), -1) {
			if !strings.Contains(source.String(), "\nfunc "+m[1]+"(") && !strings.Contains(source.String(), "\ntype "+m[1]+" ") {
				t.Errorf("%s cites %s, which does not exist", page, m[1])
			}
		}
	}
}

func TestDocs_ReadmeListsEveryPage(t *testing.T) {
	t.Chdir(root)
	index := section(t, "README.md", "Documentation")
	for _, page := range filesWithSuffix(t, "docs", ".md") {
		if !strings.Contains(index, "("+filepath.ToSlash(page)+")") {
			t.Errorf("the table of pages in README.md lacks %s", page)
		}
	}
}

// TestDocs_GoSnippetsAreCompiled checks that each Go block of the user's manual
// is copied, apart from its indentation, from examples/ or from the example
// tests of the packages miwnode, client and miwtest.
func TestDocs_GoSnippetsAreCompiled(t *testing.T) {
	t.Chdir(root)
	indent := regexp.MustCompile(`(?m)^\t+`)
	var sources []string
	for _, path := range exampleFiles(t) {
		sources = append(sources, "\n"+indent.ReplaceAllString(readText(t, path), ""))
	}
	needGo := []string{"README.md", "docs/quickstart.md", "docs/groups.md", "docs/schedules.md", "docs/embedding.md", "docs/singletons.md", "docs/routing.md", "docs/clients.md", "docs/security.md"}
	for _, page := range append(filesWithSuffix(t, "docs", ".md"), "README.md") {
		blocks := regexp.MustCompile("(?ms)^```go(\n.*?\n)```$").FindAllStringSubmatch(readText(t, page), -1)
		if len(blocks) == 0 && slices.Contains(needGo, filepath.ToSlash(page)) {
			t.Errorf("%s has no Go block", page)
		}
		for _, m := range blocks {
			snippet := indent.ReplaceAllString(m[1], "")
			if !slices.ContainsFunc(sources, func(s string) bool { return strings.Contains(s, snippet) }) {
				t.Errorf("%s has a snippet that is not in a compiled example:%s", page, m[1])
			}
		}
	}
}

// TestDocs_MetricsMatchCode reads the names from the source, because a running
// node exports some metrics only with certificates or as the leader.
func TestDocs_MetricsMatchCode(t *testing.T) {
	t.Chdir(root)
	inCode := slices.Sorted(maps.Keys(findInSource(t, ".", `"(miw_[a-z_]+)"()`)))
	inCode = slices.DeleteFunc(inCode, func(name string) bool { return name == "miw_key" }) // a pprof label
	var documented []string
	for _, m := range regexp.MustCompile("(?m)^\\| `(miw_[a-z_]+)").FindAllStringSubmatch(section(t, "docs/reference.md", "Metrics"), -1) {
		documented = append(documented, m[1])
	}
	if slices.Sort(documented); !slices.Equal(documented, inCode) {
		t.Errorf("docs/reference.md lists the metrics\n%v\nthe code has\n%v", documented, inCode)
	}
}

func TestDocs_ErrorCodesMatchCode(t *testing.T) {
	t.Chdir(root)
	numbers := map[string]string{
		"BadRequest": "400", "Unauthorized": "401", "Forbidden": "403", "NotFound": "404", "RequestTimeout": "408",
		"Conflict": "409", "Gone": "410", "PreconditionFailed": "412", "TooManyRequests": "429",
		"InternalServerError": "500", "ServiceUnavailable": "503", "GatewayTimeout": "504",
	}
	statuses := findInSource(t, "api", `"([a-z_]+)": +http\.Status(\w+),`)
	inCode := make(map[string]string)
	for c := fsm.CodeDone + 1; !strings.HasPrefix(c.String(), "code_"); c++ {
		inCode[c.String()] = numbers[statuses[c.String()]]
	}
	documented := make(map[string]string)
	for _, m := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\| (\\d+) ").FindAllStringSubmatch(section(t, "docs/reference.md", "Error codes"), -1) {
		documented[m[1]] = m[2]
	}
	if !maps.Equal(documented, inCode) {
		t.Errorf("docs/reference.md lists the error codes\n%v\nthe code has\n%v", documented, inCode)
	}
}

// TestDocs_ReadmeFiguresMatchBenchmarks checks that each headline figure is in
// the row of its benchmark cell.
func TestDocs_ReadmeFiguresMatchBenchmarks(t *testing.T) {
	t.Chdir(root)
	benchmarks := readText(t, "docs/benchmarks.md")
	rows := regexp.MustCompile("(?m)\\| ([^|]+) \\| (`[^`]+`) \\|$").FindAllStringSubmatch(section(t, "README.md", "Performance"), -1)
	if len(rows) == 0 {
		t.Fatal("README.md has no figures")
	}
	for _, m := range rows {
		figure, cell := m[1], m[2]
		_, row, _ := strings.Cut(benchmarks, "\n| "+cell+" ")
		row, _, _ = strings.Cut(row, "\n")
		number, _, _ := strings.Cut(figure, " ") // the comparison has its units in a column
		if !strings.Contains(row, "| "+figure+" |") && !strings.Contains(row, "| "+number+" |") {
			t.Errorf("README.md gives %s for %s, docs/benchmarks.md has %q", figure, cell, row)
		}
	}
}

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// prose returns a page without its code blocks.
func prose(t *testing.T, page string) string {
	t.Helper()
	return regexp.MustCompile("(?ms)^ *```.*?^ *```$").ReplaceAllString(readText(t, page), "")
}

// section returns the text under a second-level heading.
func section(t *testing.T, page, heading string) string {
	t.Helper()
	_, text, ok := strings.Cut(readText(t, page), "\n## "+heading+"\n")
	if !ok {
		t.Fatalf("%s has no section %q", page, heading)
	}
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}

// anchors returns the explicit anchors of a page, and those that GitHub derives from its headings.
func anchors(t *testing.T, page string) (all []string) {
	t.Helper()
	for _, m := range regexp.MustCompile(`<a id="([^"]+)">`).FindAllStringSubmatch(prose(t, page), -1) {
		all = append(all, m[1])
	}
	punctuation := regexp.MustCompile(`[^\pL\pN _-]`)
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(prose(t, page), -1) {
		all = append(all, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

// filesWithSuffix walks dir, skipping hidden directories. It does not use git,
// so that the tests also run in a source archive.
func filesWithSuffix(t *testing.T, dir, suffix string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != dir && (strings.HasPrefix(d.Name(), ".") || d.Name() == "vendor"):
			return filepath.SkipDir
		case !d.IsDir() && strings.HasSuffix(path, suffix):
			paths = append(paths, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// findInSource matches pattern in the non-test Go files below dir, and maps the
// first group of each match to the second.
func findInSource(t *testing.T, dir, pattern string) map[string]string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	found := make(map[string]string)
	for _, path := range filesWithSuffix(t, dir, ".go") {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, m := range re.FindAllStringSubmatch(readText(t, path), -1) {
			found[m[1]] = m[2]
		}
	}
	return found
}
